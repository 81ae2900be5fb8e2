name: Nightly
on:
  schedule: [{cron: "17 2 * * *"}]
  workflow_dispatch:
permissions: {contents: read}
concurrency: nightly-${{ github.ref }}

jobs:
  all:
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    uses: ./.github/workflows/lab.yml
    with:
      name: shard-${{ matrix.shard }}
      arguments: --all --shard ${{ matrix.shard }}/4
      minutes: 300

  upstream:
    uses: ./.github/workflows/lab.yml
    with: {name: upstream, arguments: --upstream}

  vm:
    uses: ./.github/workflows/lab.yml
    with: {name: vm, arguments: --vm tests/e2e/test_vm_vagrant.py, host: vm}

  package:
    uses: ./.github/workflows/package.yml
