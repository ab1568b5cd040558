# Values of the chart for the quickstart. docs/reference/services.md describes them.
services:
  coding-agent:
    repositories: ["https://github.com/jpvanhal/*"]
    pools:
      assistants:
        image: python:3.11        # yours; it needs /bin/sh
        replicas: 3
        reserve: 900Mi            # disk space for each warm Pod: enough for the examples' workspaces of 256Mi and 128Mi
