apiVersion: v2
name: limpet
description: Limpet sends work to the worker that has its state, for classes with a key and for sticky workflows
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
home: https://github.com/limpet-dev/limpet
