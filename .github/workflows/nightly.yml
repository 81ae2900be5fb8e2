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

  package:
    uses: ./.github/workflows/package.yml
