# The stages are defined in xtask/src and fetch most of their own tools. A stage that is
# skipped because of a missing tool fails its job.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  # The release workflow requires these tests.
  workflow_call:
permissions:
  contents: read
jobs:
  ci:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    # The stages compare against Debian's etcd and create namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v3
      # The builds of actions/setup-python target Ubuntu, not this container's Debian.
      - name: Install Python
        run: |
          micromamba create -q -y -p /opt/python -c conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3 /usr/local/bin/python3
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
      - run: apt-get update && apt-get install -y iproute2
      - run: cargo xtask ci --no-skips
  # The other stages need Linux.
  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: macos-15
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --no-fail-fast
  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        stage:
          - advisories
          - clients
          - operations
          - archive
          - tutorials
          - simulator
          - services
          - properties
          - memory-safety
          - fuzz
          - faults
          - overload
          - release
          - virtual-machines
          - other-machines
        machine: [ubuntu-24.04]
        include:
          - { stage: release, machine: ubuntu-24.04-arm }
          # This stage needs cgroups v1, which GitHub-hosted runners lack. Register a runner booted
          # with systemd.unified_cgroup_hierarchy=0.
          - { stage: kubernetes, machine: self-hosted }
    runs-on: ${{ matrix.machine }}
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 240
    steps:
      # Two stages need the git history to build the previous release.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - name: Install Python
        run: |
          micromamba create -q -y -p /opt/python -c conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3 /usr/local/bin/python3
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
      - run: >-
          apt-get update && apt-get install -y
          btrfs-progs buildah chromium debootstrap e2fsprogs help2man iproute2 kmod maven
          musl-tools nbdkit nftables qemu-system-x86 qemu-user strace systemd valgrind xfsprogs
      # Debian's Maven is too old for tests/external/java, so it only fetches a newer one.
      - if: matrix.stage == 'clients'
        name: Install Maven
        env:
          VERSION: 3.10.3
        run: |
          mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
            -Dartifact="org.apache.maven:apache-maven:$VERSION:tar.gz:bin" -DoutputDirectory=/opt
          tar -xzf "/opt/apache-maven-$VERSION-bin.tar.gz" -C /opt
          echo "/opt/apache-maven-$VERSION/bin" >> "$GITHUB_PATH"
      - if: matrix.stage == 'clients'
        uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - if: matrix.stage == 'clients'
        uses: actions/setup-node@v7
        with:
          node-version-file: .node-version
      - if: matrix.stage == 'other-machines'
        run: apt-get install -y gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - run: cargo xtask nightly --no-skips ${{ matrix.stage }}
  # Each runner starts from a random seed, so no coordination is needed.
  search:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        machine: [1, 2, 3, 4]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
      - run: cargo sim search --minutes 300
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures-${{ matrix.machine }}
          path: |
            target/failures
            target/timelines
