# Runs tests/run on an Ubuntu runner, for the other workflows.
name: Lab
on:
  workflow_call:
    inputs:
      name: {description: The name of the cache and of the logs, type: string, default: default}
      arguments: {description: The arguments of tests/run, type: string, default: ""}
      host: {description: The argument of .ci/prepare-runner, type: string, default: lab}
      minutes: {description: The time limit including builds, type: number, default: 90}
permissions: {contents: read}

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    env:
      KUBEBOOT_LAB_CACHE: /var/tmp/kubeboot-lab
      KUBEBOOT_TEST_LOGS: /var/tmp/kubeboot-logs
      KUBEBOOT_TEST_NEEDS_KVM: "1"
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false, fetch-depth: 0} # Some journeys build earlier commits.
      - uses: actions/setup-python@v6
        with: {python-version: "3.11"} # `tests/run --all` includes .ci/test-lowest.
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - run: .ci/prepare-runner ${{ inputs.host }}
      - uses: actions/cache@v5
        with:
          key: lab-${{ inputs.name }}-${{ hashFiles('vagrant/**', 'tests/e2e/journeys.yaml') }}
          # Bundles and stand-ins are large, and are packed again from the other entries.
          # The root with the package managers would lose its owners and device files.
          path: |
            ${{ env.KUBEBOOT_LAB_CACHE }}/*
            !${{ env.KUBEBOOT_LAB_CACHE }}/bundle-*
            !${{ env.KUBEBOOT_LAB_CACHE }}/package-managers-*
            !${{ env.KUBEBOOT_LAB_CACHE }}/sites-*
      - run: .ci/as-root tests/run ${{ inputs.arguments }}
      - if: failure() || cancelled()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ inputs.name }}-${{ github.run_attempt }}
          path: ${{ env.KUBEBOOT_TEST_LOGS }}
          retention-days: 14
