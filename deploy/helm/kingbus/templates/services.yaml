# Gives each pod a DNS name, even while it is not ready. The other nodes and Prometheus use it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kingbus.name" . }}-nodes
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kingbus.selector" . | nindent 4 }}
  ports:
    - {name: nodes, port: 7307}
    - {name: admin, port: 9306}
---
# Routes replicas to a node that is serving.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kingbus.name" . }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "kingbus.selector" . | nindent 4 }}
  ports:
    - {name: replicas, port: 3307, targetPort: replicas}
---
# Routes HTTP clients to a node that is serving. Its port has another name, so that it is not scraped.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kingbus.name" . }}-admin
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  selector: {{- include "kingbus.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 9306, targetPort: admin}
