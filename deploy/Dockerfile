# The image of agents and stewards. In the top directory of the repository:
#
#   docker build -f deploy/Dockerfile --platform linux/amd64,linux/arm64 --tag IMAGE .
#
# It has the same files as the image of `cargo xtask image`.

# Another base needs Debian 12, gcc, and this version of Rust, with rustup or with the component rust-src.
ARG BASE=docker.io/library/rust:1.95.0-bookworm

# This stage compiles for the target on the builder's own architecture, so it needs no emulation.
# The defaults are for Docker without BuildKit, which sets neither variable, and for buildah 1.28, which sets only the second.
FROM --platform=${BUILDPLATFORM:-linux/amd64} $BASE AS build
ARG TARGETARCH
# Otherwise xtask would install Debian's compiler for the eBPF programs, whose version changes.
ENV EBPF_RUSTC=rustc
WORKDIR /src
COPY . .
RUN program=$(cargo run --locked --package xtask -- build --release --arch "${TARGETARCH:-amd64}") \
    && mv "$program" /detector \
    && rm -r target

FROM scratch
COPY --from=build /detector /usr/local/bin/detector
COPY LICENSE-APACHE LICENSE-GPL2 LICENSE-MIT /usr/share/doc/node-failure-detector/
ENV PATH=/usr/local/bin
ENTRYPOINT ["/usr/local/bin/detector"]
