# The image of medik8s' fence-agents-remediation, with the fence agent for Proxmox. It has not been built or run.
# See deploy/docs/stateful.md#vms-on-your-own-hypervisor.
#
# 1. Copy /etc/pve/pve-root-ca.pem from a Proxmox host into an empty DIRECTORY, so that the agent can verify the API.
# 2. Build the image for the version that you have installed, and push it:
#      docker build -f deploy/examples/fence-pve.Dockerfile --build-arg VERSION=v0.8.0 --tag "$FENCE_IMAGE" DIRECTORY
#      docker push "$FENCE_IMAGE"
# 3. Make it the image of the operator's container `manager`, and do so again after each upgrade of the operator.
#    OLM undoes changes to the Deployment, so edit the ClusterServiceVersion there: kubectl -n medik8s edit csv NAME
ARG VERSION=v0.8.0

FROM docker.io/library/debian:12 AS debian
RUN apt-get update && apt-get download fence-agents && dpkg-deb --extract fence-agents_*.deb /package

FROM quay.io/medik8s/fence-agents-remediation-operator:${VERSION}
USER root
# This Python script uses the library that the other fence agents have brought along.
COPY --from=debian /package/usr/sbin/fence_pve /usr/sbin/
COPY pve-root-ca.pem /etc/pki/ca-trust/source/anchors/
RUN update-ca-trust && fence_pve --action=metadata > /dev/null
USER 65532:65532
