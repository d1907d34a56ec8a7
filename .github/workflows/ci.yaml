# Checks each change. Only `.ci/run` has the labs with Kubernetes, whose times a shared runner would disturb.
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

  # The eBPF programs, on the runner's own kernel and on Linux 6.1 in QEMU.
  kernels:
    runs-on: ubuntu-24.04
    # xtask takes its tools and the guest's kernel from Debian. The lab creates namespaces and mounts, and loads eBPF programs.
    container:
      image: rust:1.95-bookworm
      options: --privileged --volume /lib/modules:/lib/modules:ro
    timeout-minutes: 90
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # This also installs and builds what the lab needs.
      - run: cargo xtask test --vm --kernel 6.1 --scene echo
      - run: cargo lab-test --test echo -- --test-threads=1

  # The recipe of deploy/docs/reference/platforms.md#kind. The runner has Docker, kind, Helm and kubectl.
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: docker build -f deploy/Dockerfile --tag node-failure-detector:dev .
      - run: kind create cluster --config deploy/examples/kind.yaml --wait 5m && kind load docker-image node-failure-detector:dev
      - run: helm install node-failure-detector deploy/chart --wait --set mode=enforce --set options.profile=cloud
      - run: kubectl apply -f tests/vagrant/nginx.yaml && kubectl rollout status deployment/nginx --timeout 5m
      - name: All four nodes are alive
        timeout-minutes: 3
        run: |
          docker cp "$(docker create node-failure-detector:dev):/usr/local/bin/detector" "$RUNNER_TEMP"
          until [ "$("$RUNNER_TEMP/detector" cluster status | grep --count --word-regexp Alive)" = 4 ]; do sleep 2; done
      # Kubernetes alone needs more than 5 minutes.
      - name: The pods of a killed node serve elsewhere
        timeout-minutes: 1
        run: |
          serving() {
            kubectl get endpointslices --selector kubernetes.io/service-name=nginx \
              --output 'jsonpath={range .items[*].endpoints[?(@.conditions.ready==true)]}{.nodeName}{"\n"}{end}'
          }
          victim=$(serving | sed --quiet 1p)
          docker kill "$victim"
          until [ "$(serving | grep --count --invert-match --line-regexp "$victim")" = 6 ]; do sleep 1; done
      - if: failure()
        run: kubectl logs --namespace node-failure-detector --selector app.kubernetes.io/component=steward --tail 100 --prefix --ignore-errors
