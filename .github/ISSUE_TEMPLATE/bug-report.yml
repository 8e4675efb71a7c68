name: Bug report
description: task-org does something other than what its manual says.
body:
  - type: markdown
    attributes:
      value: |
        Do not describe a vulnerability here; `SECURITY.md` says how to report one.
        If data is at risk, first read `docs/troubleshooting.md`, and delete nothing from a data directory.
  - type: textarea
    id: steps
    attributes:
      label: What did you do?
      description: Give the commands, and the Compose or task file without its secrets. Say what happened to the machines, such as a power cut.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: What happened, and what did you expect?
      description: Paste the output, and give the time with its zone, so that it can be found in the bundle.
    validations:
      required: true
  - type: textarea
    id: bundle
    attributes:
      label: Diagnostic bundle
      description: >-
        Run `task-org doctor --bundle` soon after the fault, and drop the .tar.gz here. It has no secrets, but it names your machines,
        tasks, images, addresses and paths, so read it first. If you cannot share it, say so, and give your distribution and Docker's version.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Release
      description: The output of `task-org --version`. Name each release if the machines differ.
    validations:
      required: true
