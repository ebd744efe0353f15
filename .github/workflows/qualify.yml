# Runs `make qualify` every week and for releases, in the container of test.yml. It has no etcd 3.6 or 3.7, and its report says so.
name: qualify
on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:
  workflow_call:
    inputs:
      artifact:
        description: The artifact whose Debian package is tested, instead of a new build.
        type: string
        required: true
permissions:
  contents: read
jobs:
  qualify:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: swift:6.3.1-bookworm
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    steps:
      - run: apt-get update -qq && apt-get install -y -qq git make python3
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # the previous release is built from its commit
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory '*'
      - if: inputs.artifact
        uses: actions/download-artifact@v4
        with:
          name: ${{ inputs.artifact }}
          path: .build/dist
      - if: inputs.artifact
        run: echo "PACKAGE=$(realpath .build/dist/covey_*.deb)" >> "$GITHUB_ENV"
      - name: Run two shards at a time
        run: |
          make qualify &
          make qualify
          wait $!
      - if: always()
        run: cat .build/qualification/report.md >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: qualification
          path: |
            .build/qualification/report.md
            .build/qualification/*.log
          include-hidden-files: true
