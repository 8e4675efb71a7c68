# Accuracies and times are those of README.md. `task-org chain profile` measures the times on your machines.
name: faces
latency: 2s
port: 8501
handlers:
  prepare:
    command: &program [sh, -c, 'exec /usr/bin/python3 "$TASKORG_CONFIGS/detect.py" "$0"']
    args: [prepare]
    configs: [detect.py]
  detect:
    after: prepare
    command: *program
    configs: [detect.py]
    variants:
      accurate:
        args: [accurate]
        accuracy: 0.995
        time: { strong: 173ms }
      fast:
        args: [fast]
        accuracy: 0.795
        time: 10ms
