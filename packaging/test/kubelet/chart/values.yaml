# release.py sets the other values. To act as chart 10, turn the first of these on and the second off.
removeMemberOnContainerTermination: false
preUpgradeJob: {enabled: true}
containerSecurityContext: {enabled: true}
readinessProbe: {enabled: true}
auth: {client: {secureTransport: false}}
disasterRecovery: {enabled: false}
startFromSnapshot: {enabled: false}
podLabels: {}
updateStrategy: {type: RollingUpdate}
