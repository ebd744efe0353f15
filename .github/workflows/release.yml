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
      - name: Test the binary of the signed files
        shell: bash
        run: |
          mkdir /tmp/deb /tmp/tarball
          dpkg-deb --extract .build/dist/covey_*.deb /tmp/deb
          tar --extract --file .build/dist/covey-v*.tar.gz --directory /tmp/tarball
          cmp /tmp/deb/usr/bin/covey /tmp/tarball/covey-v*/covey
          make deps tools
          .deps/venv/bin/pytest -n 2 --covey=/tmp/deb/usr/bin/covey Tests/Integration
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: .build/dist/*
          include-hidden-files: true
  # Qualification needs tools that exist only for amd64.
  qualify:
    needs: build
    uses: ./.github/workflows/qualify.yml
    with:
      artifact: ubuntu-24.04
  publish:
    needs: qualify
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
      - name: Check the files, and draft the release
        run: |
          mkdir release && cd release
          cp ../artifacts/ubuntu-*/* .
          sha256sum --check SHA256SUMS-amd64 SHA256SUMS-arm64
          cp ../artifacts/qualification/report.md qualification-report.md
          gh release create "$GITHUB_REF_NAME" --draft --repo "$GITHUB_REPOSITORY" --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
