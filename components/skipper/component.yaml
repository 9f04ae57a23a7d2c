module: github.com/zalando/skipper
license: Apache-2.0
add-on: true
packages: ["."]

images:
  - name: skipper
    files:
      /skipper: skipper
    entrypoint: [/skipper]
