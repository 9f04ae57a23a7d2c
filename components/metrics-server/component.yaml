module: sigs.k8s.io/metrics-server
license: Apache-2.0
add-on: true
packages: [tool]
ldflags: ["-X k8s.io/client-go/pkg/version.gitVersion={version}"]

images:
  - name: metrics-server
    files:
      /metrics-server: metrics-server
    entrypoint: [/metrics-server]
