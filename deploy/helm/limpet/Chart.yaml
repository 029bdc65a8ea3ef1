apiVersion: v2
name: limpet
description: A replicated coordinator that keeps every task of a sticky run on the worker that holds its state
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
home: https://github.com/limpet-dev/limpet
