# Lets KEDA scale the workers of a class with a resource, also from and to zero. Replace the address of Prometheus, and "model" by the
# name of the class. The workers run in a Deployment with the name model-worker, and all have the same total. If several classes
# share them, select all with class=~"model|embedder".
#
# Don't use it for a class with a HARD folder, whose files would end with a removed pod. With a SOFT folder, such as a cache of weights,
# a key gets a new folder after its wait.
#
# A call waits for a new pod, so the start_timeout of the methods must be longer than the start of a pod, including its machine.
# No worker is added for a key that fits no worker, for calls that wait for a slot, or while evicting idle keys makes enough room.
# `limpet class get` has advice for these cases.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: model-worker
spec:
  scaleTargetRef:
    kind: Deployment
    name: model-worker
  minReplicaCount: 0
  maxReplicaCount: 8
  pollingInterval: 15
  cooldownPeriod: 600 # before the last worker is removed
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp:
          stabilizationWindowSeconds: 30 # a short wait for a busy key adds no worker; the first worker starts at once
        scaleDown:
          # KEDA may remove any pod, whose keys must then be loaded again on the empty worker.
          stabilizationWindowSeconds: 600
          policies:
            - {type: Pods, value: 1, periodSeconds: 600}
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # The result is a number of workers. The cluster forgets the resource with the last worker; then any waiting key asks for one.
        # An unknown class also asks for one, because its calls are refused until a worker has registered it.
        query: >-
          (max(limpet_class_workers_needed{class="model"})
          or clamp_max(max(limpet_class_keys{class="model",state="waiting"}), 1)
          or vector(1))
          and on () (max(limpet_ready) == 1)
        threshold: "1"
        ignoreNullValues: "false" # without a result, the number of workers stays
