{{/*
What the nodes' pods share with the recovery jobs. The security contexts repeat the defaults of values.yaml, which
`helm upgrade --reuse-values` does not read.
*/}}
{{- define "kingbus.pod" -}}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ .Values.podSecurityContext | default (dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532
  "fsGroup" 65532 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault")) | toJson }}
{{- end -}}

{{- define "kingbus.container" -}}
{{- $image := .Values.image -}}
image: "{{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion }}{{ with $image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
envFrom: {{ toJson .Values.envFrom }}
resources: {{ toJson .Values.resources }}
securityContext: {{ .Values.securityContext | default (dict "allowPrivilegeEscalation" false
  "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL"))) | toJson }}
volumeMounts:
  - {name: data, mountPath: /var/lib/kingbus}
  - {name: config, mountPath: /etc/kingbus, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end -}}

{{- define "kingbus.volumes" -}}
- name: config
  projected:
    defaultMode: 0440
    sources:
      - configMap: {name: {{ include "kingbus.name" . }}}
      {{- range prepend .Values.extraSecrets (include "kingbus.secretName" .) }}
      - secret: {name: {{ quote . }}}
      {{- end }}
- {name: tmp, emptyDir: {}}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end -}}
