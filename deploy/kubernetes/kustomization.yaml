# kubectl apply -k deploy/kubernetes
# docs/getting-started/containers.md says what to do before, and what to change for your cluster.
resources:
  - kingbus.yaml
configMapGenerator:
  # A changed file has the nodes restarted, one after the other.
  - name: kingbus
    files: [kingbus.toml]
images:
  - name: kingbus
    newTag: 0.2.0
    # newName: registry.example.com/kingbus
