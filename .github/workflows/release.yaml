# Publishes a release when a tag such as v0.6.0 is pushed. `cargo xtask release` builds the files, also on your own machine.
# deploy/docs/security.md shows how users verify them.
#
# Each action is named by its commit, as somebody could move a tag.
name: release
on:
  push:
    tags: ["v*"]
permissions: {}
concurrency:
  group: release-${{ github.ref }}
env:
  REGISTRY: ghcr.io

jobs:
  # The plugin for macOS needs Apple's SDK. Those for Linux and Windows are built in the next job.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build the plugin, and start it
        run: |
          rustup update stable --no-self-update
          rustup target add aarch64-apple-darwin x86_64-apple-darwin
          cargo build --release --locked --package detector-client --target aarch64-apple-darwin --target x86_64-apple-darwin
          target/aarch64-apple-darwin/release/kubectl-detector --version
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: macos
          path: target/*-apple-darwin/release/kubectl-detector
          if-no-files-found: error

  # Runs the code of all dependencies. So it can neither publish nor sign.
  build:
    needs: macos
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 120
    permissions:
      contents: read
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: macos
          path: macos
      - name: Build the files of the release
        run: |
          # The checkout belongs to another user than the one in this container.
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup target add aarch64-unknown-linux-gnu x86_64-pc-windows-gnu
          cargo xtask release --tag "$GITHUB_REF_NAME" --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --macos macos --output release
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: release
          path: release
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    # Reviewers of this environment can stop a release.
    environment: release
    permissions:
      contents: write # creates the release
      packages: write # pushes the image and the chart
      id-token: write # signs in the name of this workflow
      attestations: write # stores provenance and SBOM
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          sparse-checkout: deploy
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
          path: release
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
      - name: Push the image and the chart, and sign them
        id: push
        env:
          TOKEN: ${{ github.token }}
        run: |
          (cd release && sha256sum --check --quiet SHA256SUMS)
          version=${GITHUB_REF_NAME#v}
          # Names of images have no capitals.
          image=$REGISTRY/${GITHUB_REPOSITORY,,}
          charts=$REGISTRY/${GITHUB_REPOSITORY_OWNER,,}/charts
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"

          skopeo copy --all --preserve-digests --digestfile image.digest \
            oci-archive:release/image.tar "docker://$image:$version"
          digest=$(cat image.digest)
          cosign sign --yes "$image@$digest"

          # The chart installs exactly this image. The digest is part of the tag, so that a user's own tag replaces it.
          sed --in-place "s|^  repository: .*|  repository: $image|; s|^  tag: .*|  tag: $version@$digest|" deploy/chart/values.yaml
          grep --quiet "^  tag: $version@" deploy/chart/values.yaml
          sed --in-place "s|^  runbookBase: .*|  runbookBase: $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/deploy|" deploy/chart/values.yaml
          helm package deploy/chart --version "$version" --app-version "$version" --destination chart
          archive=$(echo chart/*.tgz)
          helm push "$archive" "oci://$charts" 2>&1 | tee chart.log
          chart=$(basename "$archive" "-$version.tgz")
          cosign sign --yes "$charts/$chart@$(sed -n 's/^Digest: //p' chart.log)"

          echo "image=$image" >> "$GITHUB_OUTPUT"
          echo "digest=$digest" >> "$GITHUB_OUTPUT"
      - name: Attest the provenance of the image
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true
          create-storage-record: false # would need a further permission
      - name: Attest the SBOM of the image
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
          sbom-path: release/detector.cdx.json
          push-to-registry: true
          create-storage-record: false # would need a further permission
      - name: Attest the provenance of the files
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: release/SHA256SUMS
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes release/*
