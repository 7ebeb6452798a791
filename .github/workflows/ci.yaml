# Runs the tests and govulncheck for each change, and builds the packages and the image for a tag.
# actionlint accepts this workflow, but it has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix: {debian: [bookworm, trixie]}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      # Only Debian 12 has the clang that `make test-generated` needs. The tests create namespaces and load eBPF programs.
      - name: Run .ci/run in a Debian container
        run: |
          docker run --rm --init --privileged --env CI \
            --volume "$PWD:/src" --workdir /src --volume /lib/modules:/lib/modules:ro \
            golang:1.27-${{ matrix.debian }} sh -c 'git config --global safe.directory /src && .ci/run'

  vulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-go@v5
        with: {go-version: "1.27", check-latest: true}
      - run: make vulncheck

  release:
    if: github.ref_type == 'tag'
    needs: [test, vulncheck]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-go@v5
        with: {go-version: "1.27", check-latest: true}
      - name: Build the packages and the image
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -qxF "## $version" CHANGELOG.md || { echo "CHANGELOG.md has no heading for $version"; exit 1; }
          make release image VERSION="$version"
          docker save --output "dist/sttcp-image-$version.tar" sttcp
          cd dist && sha256sum sttcp-image-* >>SHA256SUMS
      - uses: actions/upload-artifact@v4
        with: {name: "sttcp-${{ github.ref_name }}", path: dist, if-no-files-found: error}
