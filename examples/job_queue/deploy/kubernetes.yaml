# Push the image, set `image` below, and run:
#   openssl rand -hex 32 | kubectl create secret generic job-queue --from-file=secret=/dev/stdin
#   kubectl apply -f kubernetes.yaml
# Applying a change restarts no pod. Copy the library's deploy/kubernetes/rollout, and then run:
#   ./rollout job-queue

# Gives each pod a stable name, such as job-queue-0.job-queue-peers.
apiVersion: v1
kind: Service
metadata:
  name: job-queue-peers
spec:
  clusterIP: None
  # No pod becomes ready until it has reached its peers.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: job-queue
  ports:
    - { name: peers, port: 7101, protocol: UDP }
---
# Sends clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: job-queue
spec:
  selector:
    app.kubernetes.io/name: job-queue
  ports:
    - { name: http, port: 80, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: job-queue
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: job-queue
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: job-queue
spec:
  serviceName: job-queue-peers
  replicas: 3
  # The default would wait for the first pod to be ready, which needs the other two.
  podManagementPolicy: Parallel
  # The default would delete a ready pod while another is unready. Replace pods with `rollout`.
  updateStrategy:
    type: OnDelete
    # Lets this file be applied to a StatefulSet that has the default strategy.
    rollingUpdate: null
  selector:
    matchLabels:
      app.kubernetes.io/name: job-queue
  template:
    metadata:
      labels:
        app.kubernetes.io/name: job-queue
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # The default makes every file group-writable at each mount.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # One pod per machine. Remove this to try it on a cluster of fewer than three.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: job-queue
      containers:
        - name: job-queue
          image: job-queue:0.1.0
          env:
            - name: PAXOS_PEERS
              value: job-queue-0.job-queue-peers:7101,job-queue-1.job-queue-peers:7101,job-queue-2.job-queue-peers:7101
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            # Lets a pod that is not in PAXOS_PEERS join.
            - name: PAXOS_ADVERTISE
              value: $(POD_NAME).job-queue-peers:7101
            - name: PAXOS_SECRET_FILE
              value: /etc/job-queue/secret
          ports:
            - { name: peers, containerPort: 7101, protocol: UDP }
            - { name: http, containerPort: 8080 }
          # Allows five minutes for loading the snapshot and the log.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          # Keeps serving while the Service stops sending requests to this pod.
          lifecycle:
            preStop:
              exec: { command: [sleep, "5"] }
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            # The queue refuses new jobs before it reaches this limit.
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /etc/job-queue, readOnly: true }
      volumes:
        - name: secret
          secret: { secretName: job-queue, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 2Gi }
