# kubectl apply -k deploy/kubernetes
# See docs/getting-started/containers.md for the prerequisites and the settings to adapt.
resources:
  - kingbus.yaml
configMapGenerator:
  # Changing the file triggers a rolling restart.
  - name: kingbus
    files: [kingbus.toml]
images:
  - name: kingbus
    newTag: 1.2.0
    # newName: registry.example.com/kingbus
