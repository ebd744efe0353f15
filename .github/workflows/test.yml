# Runs the thorough form of `make test`. The drills boot systemd hosts, so the container needs privileges, loop devices and cgroups.
name: test
on: [push, pull_request]
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: swift:6.3.1-bookworm
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    steps:
      - run: apt-get update -qq && apt-get install -y -qq git make
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
