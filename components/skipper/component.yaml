# Kayak's own program around Skipper's libraries. Raise the version with each change: caches keep an image of a known tag.
version: v1.0.0
license: Apache-2.0
add-on: true
packages: ["."]

images:
  - name: skipper
    files:
      /skipper: skipper
    entrypoint: [/skipper]
