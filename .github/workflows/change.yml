name: Change
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
concurrency:
  group: change-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  tests:
    uses: ./.github/workflows/lab.yml

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version, cache: pip, cache-dependency-path: requirements-dev.lock}
      - run: python -m pip install --require-hashes -r requirements-dev.lock
      - run: .ci/test-workstation

  lowest-versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.11"}
      - run: .ci/test-lowest -n auto

  workflows-and-manual:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - run: .ci/lint-workflows
      - run: .ci/docs
