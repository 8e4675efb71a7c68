name: accurate
description: Haar cascade at full resolution
requirements:
  cpus: 1
  memory: 256m
  labels: { type: strong }
data: /program
endpoint: { port: 8080 }
tasks:
  - name: detect
    command: /usr/bin/python3 program/detect.py accurate
---
name: fast
description: LBP cascade at reduced resolution
requirements:
  memory: 256m
data: /program
endpoint: { port: 8080 }
tasks:
  - name: detect
    command: /usr/bin/python3 program/detect.py fast
