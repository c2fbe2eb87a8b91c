{{- /* A pod whose container is `own`, with the variables in `env` and the claims in `mounts`. */}}
{{- define "pod" }}
{{- $values := .top.Values }}
{{- $env := merge .env (dict "ETCD_ON_K8S" "yes") }}
{{- if $values.auth.rbac.create }}{{ $_ := set $env "ETCD_ROOT_PASSWORD" $values.auth.rbac.rootPassword }}{{ end }}
{{- if $values.auth.client.secureTransport }}
{{- range $name, $value := dict "CERT_FILE" "/tls/cert.pem" "KEY_FILE" "/tls/key.pem" "TRUSTED_CA_FILE" "/tls/ca.crt" "CLIENT_CERT_AUTH" "true" }}
{{- $env = merge $env (dict (print "ETCD_" $name) $value (print "ETCD_PEER_" $name) $value) }}
{{- end }}
{{- end }}
securityContext: {fsGroup: 1001{{ if $values.containerSecurityContext.enabled }}, runAsUser: 1001, runAsGroup: 1001{{ end }}}
containers:
  - name: etcd
    image: localhost/{{ $values.image.repository }}:{{ $values.image.tag }}
    securityContext: {readOnlyRootFilesystem: true}
    {{- toYaml .own | nindent 4 }}
    env:
      - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      {{- range $name, $value := $env }}
      - {name: {{ $name }}, value: {{ quote $value }}}
      {{- end }}
    volumeMounts:
      - {name: tls, mountPath: /tls}
      {{- range $claim, $path := .mounts }}
      - {name: {{ $claim }}, mountPath: {{ $path }}}
      {{- end }}
volumes:
  - {name: tls, secret: {secretName: certificates, optional: true}}
  {{- range $claim, $_ := omit .mounts "data" }}
  - {name: {{ $claim }}, persistentVolumeClaim: {claimName: {{ $claim }}}}
  {{- end }}
{{- end }}
