# Values for OpenShift and OKD. See deploy/platforms.md#openshift.
openshift: true
# OpenShift's installer opens UDP 9000-9999 between the nodes, but not the default ports.
options:
  port: 9273
steward:
  options:
    steward-port: 9274
