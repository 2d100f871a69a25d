# A base backup every night. Add this file to kustomization.yaml, an [archive] section to kingbus.toml, and the
# key backup.password to the secret. The image needs both kingbus and the server's mysqldump:
#
#   FROM mysql:8.4
#   COPY --from=kingbus:1.2.0 /usr/bin/kingbus /usr/bin/kingbus
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kingbus-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # With this exit code, a backup is stored, but it may not be exact.
      podFailurePolicy:
        rules: [{action: FailJob, onExitCodes: {operator: In, values: [3]}}]
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: kingbus-backup
              command: [kingbus, backup, create]
              args:
                - --host=mysql-replica
                - --user=backup
                - --password-file=/etc/kingbus/backup.password
                - --admin=kingbus-admin:9306
                - --token-file=/etc/kingbus/admin.token
              envFrom:
                # The archive's credentials, such as AWS_ACCESS_KEY_ID.
                - secretRef: {name: kingbus-archive, optional: true}
              resources:
                requests: {cpu: "1", memory: 512Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: config, mountPath: /etc/kingbus, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: tmp, emptyDir: {}}
            - name: config
              projected:
                defaultMode: 0440
                sources:
                  - configMap: {name: kingbus}
                  - secret: {name: kingbus}
