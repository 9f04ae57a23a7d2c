{{- $ca := genCA "widgets" 1 }}
{{- $pair := genSignedCert "webhook" nil (list (printf "webhook.%s.svc" .Release.Namespace)) 1 $ca }}
apiVersion: v1
kind: Secret
metadata: { name: webhook }
data: { tls.crt: "{{ b64enc $pair.Cert }}", tls.key: "{{ b64enc $pair.Key }}" }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: webhook }
spec:
  selector: { matchLabels: { app: webhook } }
  template:
    metadata: { labels: { app: webhook } }
    spec:
      containers:
        - name: webhook
          image: e2e.local/tools:1
          command: [servers, webhook]
          volumeMounts: [{ name: tls, mountPath: /tls }]
      volumes: [{ name: tls, secret: { secretName: webhook } }]
---
apiVersion: v1
kind: Service
metadata: { name: webhook }
spec:
  selector: { app: webhook }
  ports: [{ port: 443, targetPort: 8443 }]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: { name: widgets }
webhooks:
  - name: widgets.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    rules: [{ apiGroups: [example.com], apiVersions: [v1], resources: [widgets], operations: [CREATE, UPDATE] }]
    clientConfig: { service: { name: webhook, namespace: "{{ .Release.Namespace }}" }, caBundle: "{{ b64enc $ca.Cert }}" }
