# Builds the release files, and creates a cluster with them on Ubuntu, for the other workflows.
name: Package
on:
  workflow_call:
    inputs:
      tag: {description: The tag that the version must match, type: string, default: ""}
permissions: {contents: read}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - run: .ci/release --tag "$TAG"
        env:
          TAG: ${{ inputs.tag }}
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: dist, if-no-files-found: error, overwrite: true, retention-days: 14}

  init-single:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      KUBEBOOT_TEST_LOGS: /var/tmp/kubeboot-logs
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - run: .ci/prepare-runner node # kubeboot.pyz runs with the distribution's Python, as on a new server.
      - run: .ci/as-root .ci/init-single --on-this-machine dist/kubeboot.pyz
      - if: failure() || cancelled()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.runner }}-${{ github.run_attempt }}
          path: ${{ env.KUBEBOOT_TEST_LOGS }}
          retention-days: 14
