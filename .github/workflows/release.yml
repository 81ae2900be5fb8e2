name: Release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}
concurrency: release-${{ github.ref }}

jobs:
  tests:
    uses: ./.github/workflows/lab.yml

  package:
    uses: ./.github/workflows/package.yml
    with:
      tag: ${{ github.ref_name }}

  manual:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - run: .ci/docs
      - uses: actions/upload-pages-artifact@v4
        with: {path: build/site}

  # The jobs with write permissions run none of the repository's code.
  publish:
    needs: [tests, package, manual]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {contents: write}
    steps:
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes --notes "$NOTES"
        env:
          NOTES: Before you update, read ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md
          GH_TOKEN: ${{ github.token }}

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {pages: write, id-token: write}
    concurrency: pages
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5
