# Settings of one peer. All are optional.
name: node1
listen: [/ip4/0.0.0.0/tcp/7420]
runtime: auto          # docker where an engine answers, and processes
labels: { zone: attic }
priority: 10           # the highest healthy voter becomes master
reserved: { cpus: 0.5, memory: 512m }
logLevel: info
