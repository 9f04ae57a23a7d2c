# A Prometheus for the configuration of `kayak monitoring`.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: prometheus, namespace: monitoring }
spec:
  selector: { matchLabels: { app: prometheus } }
  template:
    metadata: { labels: { app: prometheus } }
    spec:
      serviceAccountName: kayak-monitoring
      securityContext: { runAsUser: 65534, fsGroup: 65534 }
      containers:
        - name: prometheus
          image: docker.io/prom/prometheus
          command: [prometheus, --config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/data, --storage.tsdb.retention.size=1GB]
          volumeMounts: [{ name: config, mountPath: /etc/prometheus }, { name: data, mountPath: /data }]
      volumes: [{ name: config, configMap: { name: kayak-monitoring } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
