# Three RewindDB servers without TLS or encryption, for installations that were created from this manifest.
# New ones use kubernetes-production.yaml: see docs/deployment.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rewinddb-settings
data:
  rewinddb.yaml: |
    bootstrap:
      # Backups go here. If all data volumes are lost, the servers restore themselves from it.
      vault: &vault s3://my-bucket/rewinddb
    backup:
      vaults:
        - name: main
          url: *vault
          retention: {window_days: 14}
      schedules:
        - {name: nightly, cron: "0 3 * * *"}
        - {name: weekly-verify, cron: "0 5 * * 0", action: verify}
---
# Each server has this address for the others.
apiVersion: v1
kind: Service
metadata:
  name: rewinddb
  labels: {app: rewinddb}
spec:
  clusterIP: None
  # They have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: rewinddb}
  ports:
    - {name: cluster, port: 29015}
---
# Drivers connect to `rewinddb-driver`, port 28015: to any server that is ready.
apiVersion: v1
kind: Service
metadata:
  name: rewinddb-driver
  labels: {app: rewinddb}
spec:
  selector: {app: rewinddb}
  ports:
    - {name: driver, port: 28015}
    - {name: http, port: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rewinddb
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: rewinddb}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rewinddb
spec:
  serviceName: rewinddb
  replicas: 3
  # A cluster begins once all are there.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: rewinddb}
  template:
    metadata:
      labels: {app: rewinddb}
    spec:
      # After preStop, queries have 10 s to end, and writing what is in memory takes 60 s at most.
      terminationGracePeriodSeconds: 95
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: rewinddb}
      containers:
        - name: rewinddb
          image: rewinddb
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          args:
            - serve
            - --bind=all
            - --data-dir=/data/rewinddb
            - --peers=rewinddb-0.rewinddb,rewinddb-1.rewinddb,rewinddb-2.rewinddb
            - --secret-file=/secrets/cluster
            - --config=/settings/rewinddb.yaml
          env:
            - {name: REWINDDB_PASSWORD_FILE, value: /secrets/password}
            - {name: REWINDDB_CLIENT_PASSWORD_FILE, value: /secrets/password}
          envFrom:
            # For a vault on S3: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
            - secretRef: {name: rewinddb-vault, optional: true}
          ports:
            - {name: driver, containerPort: 28015}
            - {name: cluster, containerPort: 29015}
            - {name: http, containerPort: 8080}
          lifecycle:
            # Keeps serving until the service has stopped sending new connections here.
            preStop:
              exec: {command: [sleep, "5"]}
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: settings, mountPath: /settings, readOnly: true}
      volumes:
        - name: settings
          configMap: {name: rewinddb-settings}
        - name: secrets
          secret: {secretName: rewinddb, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
