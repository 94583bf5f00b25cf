# production.yaml on Kubernetes: three servers with TLS, a password and an encrypted vault, from one secret.
# docs/deployment.md says how to start them, and docs/disaster-recovery.md how to recover them.
# Its commands, settings and probes are tested as local processes. It has not run on Kubernetes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rewinddb-production
data:
  rewinddb.yaml: |
    cluster:
      secret_file: /etc/rewinddb/cluster.secret
      address: 0.0.0.0
      tls: {certificate_file: /etc/rewinddb/server.pem, key_file: /etc/rewinddb/server.key, ca_file: /etc/rewinddb/ca.pem}

    driver:
      address: 0.0.0.0
      tls: {certificate_file: /etc/rewinddb/server.pem, key_file: /etc/rewinddb/server.key}

    # The console, health checks and metrics.
    http:
      address: 0.0.0.0
      tls: {certificate_file: /etc/rewinddb/server.pem, key_file: /etc/rewinddb/server.key}

    admin:
      initial_password_file: /etc/rewinddb/password

    # If no server has data, they restore this vault, with the key and options below. Its bucket or directory must exist.
    bootstrap:
      vault: &vault s3://my-bucket/rewinddb

    # The leader creates these rows if they are missing, and takes the first backup.
    backup:
      vaults:
        - name: main
          url: *vault
          key_file: /etc/rewinddb/vault.key
          options_file: /etc/rewinddb/s3.json
          retention: {window_days: 14}
      schedules:
        - {name: nightly, cron: "0 3 * * *"}
        - {name: weekly-verify, cron: "0 5 * * 0", action: verify}
        - {name: weekly-drill, cron: "0 6 * * 0", action: drill}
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
    # A selector cannot change, so this is refused over kubernetes.yaml, whose members could not reach those with TLS.
    matchLabels: {app: rewinddb, transport: tls}
  template:
    metadata:
      labels: {app: rewinddb, transport: tls}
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
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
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
            - --data-dir=/data/rewinddb
            - --peers=rewinddb-0.rewinddb,rewinddb-1.rewinddb,rewinddb-2.rewinddb
            - --config=/settings/rewinddb.yaml
          env:
            - {name: REWINDDB_CLIENT_PASSWORD_FILE, value: /etc/rewinddb/password}
            - {name: REWINDDB_CLIENT_TLS_CERT, value: /etc/rewinddb/ca.pem}
          ports:
            - {name: driver, containerPort: 28015}
            - {name: cluster, containerPort: 29015}
            - {name: http, containerPort: 8080}
          lifecycle:
            # Keeps serving until the service has stopped sending new connections here.
            preStop:
              exec: {command: [sleep, "5"]}
          startupProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/rewinddb, readOnly: true}
            - {name: settings, mountPath: /settings, readOnly: true}
      volumes:
        - name: settings
          configMap: {name: rewinddb-production}
        - name: secrets
          secret: {secretName: rewinddb-production, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
