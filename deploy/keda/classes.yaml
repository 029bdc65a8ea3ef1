# Lets KEDA keep enough workers for all keys of a class. Replace the address of Prometheus, "chat" by the name of the class, and the
# threshold by 80% of its max_keys. The workers run in a Deployment with the name chat-worker.
#
# As written, KEDA only adds workers, because it would remove any pod, whatever it holds:
#
# * A HARD folder exists only on its pod's volume. Run such workers as a StatefulSet, set scaleTargetRef.kind, and remove none.
# * An instance that can't be loaded again, such as a logged-in browser, ends with its pod. Remove such workers by hand.
#
# For all other classes, delete the line selectPolicy. A worker that stops then hands its keys over, and keys with a SOFT folder get a
# new one after their wait. Set terminationGracePeriodSeconds of the pods above the worker's drain_timeout.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: chat-worker
spec:
  scaleTargetRef:
    kind: Deployment
    name: chat-worker
  minReplicaCount: 1 # the first worker registers the class, and calls are refused until then
  maxReplicaCount: 20
  pollingInterval: 15
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          selectPolicy: Disabled
          # The idle keys of a removed worker stop counting until their next call, so wait before the next step.
          stabilizationWindowSeconds: 600
          policies:
            - {type: Pods, value: 1, periodSeconds: 600}
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # The keys in memory, and the keys whose calls or due timers wait. Full workers are a quarter above the threshold, so KEDA adds
        # workers until no key is evicted.
        # To add workers only for keys that would otherwise wait, replace the sum by max(limpet_class_keys_needed{class="chat"}).
        query: >-
          sum(max by (state) (limpet_class_keys{class="chat"}))
          and on () (max(limpet_ready) == 1)
        threshold: "80"
        ignoreNullValues: "false" # without a result, the number of workers stays
