name: faces
port: 8500
main:
  architecture: accurate
  data: program
  quality:
    - http: /probe
      latency: 500ms
replacements:
  - architecture: fast
    data: program
