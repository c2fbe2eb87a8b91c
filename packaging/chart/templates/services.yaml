apiVersion: v1
kind: Service
metadata:
  name: {{ include "rusd.name" . }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "rusd.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
---
# Headless service: gives each member a DNS name, which must resolve before the member is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rusd.name" . }}-peers
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "rusd.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: peer
      port: 2380
      targetPort: peer
