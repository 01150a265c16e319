# A presence cluster of three nodes on Kubernetes, for the KubeRay operator 1.7.
# README.md in this folder has the commands, including those that make the secret and config maps.
#
# Each worker pod runs a node. For another, add a worker group and a volume claim, and raise
# minAvailable. Each needs a host of its own.
# To read metrics from another pod, set metrics_host and metrics_token_file in presence.toml, and
# open port 9479 in the network policy.

apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: presence
spec:
  rayVersion: "2.61.0"
  authOptions: {mode: token, secretName: presence}
  gcsFaultToleranceOptions:
    redisAddress: presence-valkey:6379
    redisPassword:
      valueFrom: {secretKeyRef: {name: presence, key: redis_password}}

  headGroupSpec:
    rayStartParams:
      # Without CPUs the head gets no actors, so its restart touches no client.
      num-cpus: "0"
      node-manager-port: "6380"
      object-store-memory: "100000000"
      include-dashboard: "false"
      disable-usage-stats: "true"
    template:
      metadata:
        labels: {app: presence, role: head}
      spec:
        # All pods meet the Pod Security level `restricted`.
        securityContext: &not-root
          runAsNonRoot: true
          runAsUser: 1000
          fsGroup: 1000
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: ray
            image: &image presence:0.6.0
            securityContext: &unprivileged
              allowPrivilegeEscalation: false
              capabilities: {drop: [ALL]}
            envFrom: &ray-settings [{configMapRef: {name: presence-ray}}]
            env: &ray-overrides
              # KubeRay sets this to 600 s unless `env` has it, and `env` overrides `envFrom`.
              - name: RAY_gcs_rpc_server_reconnect_timeout_s
                valueFrom:
                  configMapKeyRef: {name: presence-ray, key: RAY_gcs_rpc_server_reconnect_timeout_s}
              # After SIGTERM, Ray would wait 30 s for actors that never end by themselves.
              - {name: RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S, value: "0"}
            # KubeRay's own probes need Ray's dashboard agent, which the image lacks.
            readinessProbe: {tcpSocket: {port: 6380}, periodSeconds: 2}
            livenessProbe: &raylet-alive {tcpSocket: {port: 6380}, initialDelaySeconds: 120}
            resources:
              requests: {cpu: 250m, memory: 1Gi}
              limits: {memory: 1Gi}

  # One group for each node, because the pods of a group cannot have a volume each.
  workerGroupSpecs:
    - &group
      groupName: machine-0
      # Brings a node back to the pod with its volume.
      labels: {presence-machine: machine-0}
      replicas: 1
      minReplicas: 1
      maxReplicas: 1
      rayStartParams: {num-cpus: "2", node-manager-port: "6380", object-store-memory: "100000000"}
      template:
        metadata: &worker
          labels: {app: presence, role: worker}
        spec:
          <<: &pod
            securityContext: *not-root
            # Each pod counts as a machine. If a host with two were lost, the third would lapse.
            affinity:
              podAntiAffinity:
                requiredDuringSchedulingIgnoredDuringExecution:
                  - topologyKey: kubernetes.io/hostname
                    labelSelector: {matchLabels: {app: presence, role: worker}}
            terminationGracePeriodSeconds: 120
            containers:
              - name: ray
                image: *image
                securityContext: *unprivileged
                envFrom: *ray-settings
                env: *ray-overrides
                # Drains the gateways that listen in this pod. Without the head, that times out.
                lifecycle:
                  preStop:
                    exec:
                      command:
                        - bash
                        - -c
                        - |
                          for index in {0..63}; do
                            if (: </dev/tcp/127.0.0.1/$((4000 + index))) 2>/dev/null; then
                              timeout -k 5 40 presence drain g$index --address auto &
                            fi
                          done
                          wait
                readinessProbe: {httpGet: {path: /readyz, port: 3999}, periodSeconds: 2, timeoutSeconds: 3}
                livenessProbe: *raylet-alive
                resources:
                  requests: {cpu: "1", memory: 2Gi}
                  limits: {memory: 2Gi}
                volumeMounts: [{name: data, mountPath: /data}]
          volumes: [{name: data, persistentVolumeClaim: {claimName: presence-0}}]
    - <<: *group
      groupName: machine-1
      labels: {presence-machine: machine-1}
      template:
        metadata: *worker
        spec:
          <<: *pod
          volumes: [{name: data, persistentVolumeClaim: {claimName: presence-1}}]
    - <<: *group
      groupName: machine-2
      labels: {presence-machine: machine-2}
      template:
        metadata: *worker
        spec:
          <<: *pod
          volumes: [{name: data, persistentVolumeClaim: {claimName: presence-2}}]
---
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: presence-0}
    spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
  - {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: presence-1}, spec: *claim}
  - {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: presence-2}, spec: *claim}
---
# Starts the cluster. A command needs a Ray node in its own pod, so the job runs one without CPUs.
apiVersion: batch/v1
kind: Job
metadata:
  name: presence-up
spec:
  # The job deletes itself, so that applying this file runs it again.
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {app: presence, role: job}
    spec:
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: up
          image: presence:0.6.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [bash, -ec]
          args:
            - |
              # Mounted files are readable by others, which presence refuses for a key.
              install -m 600 /etc/presence/* .
              # The number of nodes follows the pods.
              sed -i '/^nodes *=/d' presence.toml
              ray start --address=presence-head-svc:6379 --num-cpus=0 --object-store-memory=100000000
              presence up --config presence.toml --address auto --nodes-per-machine 1 --machines 3 --timeout 10m
          envFrom: [{configMapRef: {name: presence-ray}}]
          env:
            - name: RAY_AUTH_TOKEN
              valueFrom: {secretKeyRef: {name: presence, key: auth_token}}
          volumeMounts: [{name: config, mountPath: /etc/presence}]
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: presence}
              - secret: {name: presence, items: [{key: jwt.key, path: jwt.key}]}
              - secret: {name: presence-keys, optional: true}
---
# One eviction at a time. `maxUnavailable` would need an owner that Kubernetes can scale.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: presence
spec:
  minAvailable: 2
  selector: {matchLabels: {app: presence, role: worker}}
---
# Point your ingress at this service.
apiVersion: v1
kind: Service
metadata:
  name: presence
spec:
  selector: {app: presence, role: worker}
  ports: [{name: http, port: 80, targetPort: 3999}]
---
# Stores the state of Ray's control service.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: presence-valkey
spec:
  serviceName: presence-valkey
  selector:
    matchLabels: {app: presence, role: valkey}
  template:
    metadata:
      labels: {app: presence, role: valkey}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: valkey
          image: docker.io/valkey/valkey:8-alpine
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          args: [--dir, /data, --appendonly, "yes", --appendfsync, always, --requirepass, $(PASSWORD)]
          env:
            - name: PASSWORD
              valueFrom: {secretKeyRef: {name: presence, key: redis_password}}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata:
  name: presence-valkey
spec:
  selector: {app: presence, role: valkey}
  ports: [{port: 6379}]
---
# Ray runs any code that it receives, so other pods reach only the clients' port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: presence
spec:
  podSelector: {matchLabels: {app: presence}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: presence}}}]
    - ports: [{port: 3999}]
