# Lets KEDA start workers when task runs wait for them. Replace the address of Prometheus, "train" by a regular expression for
# the names of your workflows and the spaces of their keys, and "default" by their slot type. The query counts all slots of this type, so
# other workers of the cluster should use another one. The workers run in a StatefulSet with the name gpu-worker.
#
# Runs and sticky keys stay with their worker, so a worker must not stop while it has any. KEDA doesn't know which pods have them.
# Therefore, it only adds workers while there is work, and stops all of them ten minutes after the query has fallen to 0.
# The query counts only one type of slot, so add `durable` if the workers run durable tasks.
# Start the workers with `limpet agent --state memory`, which drains the worker before it stops. If all of a worker's state is on its
# volume, use `--state disk`, so that a restarted pod is the same worker.
#
# To remove a worker earlier, drain the worker of the last pod. When `limpet worker get` shows that it is drained, scale the StatefulSet
# down by one.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: gpu-worker
spec:
  scaleTargetRef:
    kind: StatefulSet
    name: gpu-worker
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 15
  cooldownPeriod: 600
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          selectPolicy: Disabled # KEDA still scales to zero after the cooldown period
  triggers:
    # Use a single trigger with a sum. If there are several triggers, KEDA only uses the highest value, and wouldn't add a worker while all
    # slots are busy.
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # The parts of the query are:
        # 1. Queued task runs that another worker could take.
        # 2. While a key finds no room, all slots and a fifth more: the workers are full although slots are idle, and Kubernetes ignores
        #    changes of up to a tenth. Otherwise, the busy slots.
        # 3. 1 while runs are pinned or workers hold keys, so that these workers stay.
        # 4. No result if no node answers.
        query: >-
          (
          (sum(max by (workflow, reason) (limpet_queue_depth{workflow=~"train",reason=~"SLOTS_FULL|NO_ROOM_FOR_KEY|NO_WORKER_REGISTERED|NO_WORKER_ALIVE"})) or vector(0))
          + ((1.2 * sum(max by (type) (limpet_slots{type="default"})) and on () max(limpet_queue_depth{workflow=~"train",reason="NO_ROOM_FOR_KEY"}) > 0)
          or sum(max by (type) (limpet_slots_used{type="default"})) or vector(0))
          + (max(limpet_pinned_runs{worker!="unknown"} or limpet_sticky_keys{space=~"train"}) > bool 0 or vector(0))
          ) and on () (max(limpet_ready) == 1)
        threshold: "10" # slots of each worker
        activationThreshold: "0"
        ignoreNullValues: "false" # without a result, the number of workers stays
