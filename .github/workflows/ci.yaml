# Checks each change without the labs. They need root and a kernel of their own: `.ci/run` runs everything.
name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    # Each new Rust has new lints, and warnings are errors here.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The checkout belongs to another user than the one in this container.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Without them, lint would compile the standard library for both systems.
      - run: rustup target add aarch64-apple-darwin x86_64-pc-windows-gnu
      # Without it, the test of the guests' archives skips itself.
      - run: apt-get update && apt-get install --yes --no-install-recommends busybox-static
      - run: cargo xtask lint
      - run: cargo xtask test --no-labs
