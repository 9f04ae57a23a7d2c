# Sends the logs of all pods, of kubelets, containerd and agents, and the audit log to a syslog server.
apiVersion: v1
kind: Namespace
metadata: { name: logging, labels: { pod-security.kubernetes.io/enforce: privileged, pod-security.kubernetes.io/warn: privileged } }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: rsyslog, namespace: logging }
data:
  rsyslog.conf: |
    global(workDirectory="/state" localHostname=`echo $NODE`)
    module(load="imfile")
    input(type="imfile" tag="pod" file="/var/log/pods/*/*/*.log" addMetadata="on")
    input(type="imfile" tag="node" file="/var/log/kayak/*.log" addMetadata="on" reopenOnTruncate="on")
    input(type="imfile" tag="audit" file="/var/log/kubernetes/audit.log" addMetadata="on")
    template(name="withFile" type="string" string="<%pri%>%timestamp% %hostname% %syslogtag%: %$!metadata!filename% %msg%")
    action(type="omfwd" target="syslog.example.com" port="514" protocol="tcp" template="withFile" action.resumeRetryCount="-1")
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: rsyslog, namespace: logging }
spec:
  selector: { matchLabels: { app: rsyslog } }
  template:
    metadata: { labels: { app: rsyslog } }
    spec:
      tolerations: [{ operator: Exists }]
      containers:
        - name: rsyslog
          image: docker.io/rsyslog/rsyslog
          command: [rsyslogd, -n, -iNONE, -f, /config/rsyslog.conf]
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          securityContext: { runAsUser: 0 }
          volumeMounts:
            - { name: config, mountPath: /config }
            - { name: logs, mountPath: /var/log, readOnly: true }
            - { name: state, mountPath: /state }
      volumes:
        - { name: config, configMap: { name: rsyslog } }
        - { name: logs, hostPath: { path: /var/log } }
        - { name: state, hostPath: { path: /var/lib/rsyslog, type: DirectoryOrCreate } }
