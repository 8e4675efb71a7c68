name: digits
port: 8600
main: { architecture: federated, data: pictures }
replacements: [{ architecture: gossip, data: pictures }]
quality:
  - { http: /quality, field: accuracy, min: 0.6, interval: 500ms, window: 3 }
watch: { settle: 1s, drain: 1s, backoff: 5s }
