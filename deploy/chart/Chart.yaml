apiVersion: v2
name: node-failure-detector
description: Finds dead Kubernetes nodes within a second, by a quorum of their peers, and moves their pods
type: application
# Both are the version of the program. A test compares them.
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
