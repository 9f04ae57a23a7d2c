module: github.com/rancher/local-path-provisioner
license: Apache-2.0
add-on: true
packages: [tool]
ldflags: ["-X main.VERSION={version}"]

images:
  - name: local-path-provisioner
    files:
      /local-path-provisioner: local-path-provisioner
    entrypoint: [/local-path-provisioner]
