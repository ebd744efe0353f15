# Builds a draft release for a tag such as v0.1.0. The secret SIGNING_KEY is the SSH private key that signs the checksums.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container: swift:6.3.1-bookworm
    steps:
      - run: apt-get update -qq && apt-get install -y -qq git make
      - uses: actions/checkout@v4
      - name: Build and sign
        env:
          KEY: ${{ secrets.SIGNING_KEY }}
        run: |
          git config --global --add safe.directory "$PWD"
          (umask 077 && printf '%s\n' "$KEY" > /tmp/signing-key)
          make dist SIGNING_KEY=/tmp/signing-key
          test "v$(.build/release/covey version | cut -d' ' -f2)" = "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: .build/dist/*
          include-hidden-files: true
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: gh release create "$GITHUB_REF_NAME" --draft --repo "$GITHUB_REPOSITORY" --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
