// @ts-check
// Partial protobuf schema of Kubernetes objects: names of the commonly used fields, by field
// number. Other fields are shown by number.
//
// `11 labels {}` is a map, `2 containers Container[]` a list, and a field without a type is a
// string or a number.

const METADATA = "1 metadata ObjectMeta";
const WORKLOAD = "1 replicas, 2 selector Selector, 3 template PodTemplate";
const CONDITION = "1 type, 2 status, 3 lastSeen Time, 4 lastTransitionTime Time, 5 reason, 6 message";
/** Kinds for which only `metadata`, `spec` and `status` are named. */
const PLAIN =
	"CronJob HorizontalPodAutoscaler Ingress Job Namespace NetworkPolicy PersistentVolume PersistentVolumeClaim " +
	"PodDisruptionBudget ReplicationController ResourceClaim ResourceQuota VolumeAttachment";

/** @type {Record<string, string>} */
const MESSAGES = {
	ObjectMeta:
		"1 name, 2 generateName, 3 namespace, 4 selfLink, 5 uid, 6 resourceVersion, 7 generation, " +
		"8 creationTimestamp Time, 9 deletionTimestamp Time, 10 deletionGracePeriodSeconds, 11 labels {}, " +
		"12 annotations {}, 13 ownerReferences Owner[], 14 finalizers [], 17 managedFields hidden",
	Owner: "1 kind, 3 name, 4 uid, 5 apiVersion, 6 controller bool, 7 blockOwnerDeletion bool",
	Selector: "1 matchLabels {}, 2 matchExpressions Match[]",
	Match: "1 key, 2 operator, 3 values []",
	ConfigMap: `${METADATA}, 2 data {}, 3 binaryData {}, 4 immutable bool`,
	Secret: `${METADATA}, 2 data {}, 3 type, 5 immutable bool`,
	Lease: `${METADATA}, 2 spec LeaseSpec`,
	LeaseSpec: "1 holderIdentity, 2 leaseDurationSeconds, 3 acquireTime Time, 4 renewTime Time, 5 leaseTransitions",
	Pod: `${METADATA}, 2 spec PodSpec, 3 status PodStatus`,
	PodTemplate: `${METADATA}, 2 spec PodSpec`,
	PodSpec:
		"1 volumes [], 2 containers Container[], 3 restartPolicy, 4 terminationGracePeriodSeconds, 6 dnsPolicy, " +
		"7 nodeSelector {}, 8 serviceAccountName, 9 serviceAccount, 10 nodeName, 11 hostNetwork bool, " +
		"12 hostPID bool, 13 hostIPC bool, 19 schedulerName, 20 initContainers Container[], 22 tolerations Toleration[], " +
		"24 priorityClassName, 25 priority",
	Container:
		"1 name, 2 image, 3 command [], 4 args [], 5 workingDir, 6 ports ContainerPort[], 7 env Env[], " +
		"9 volumeMounts Mount[], 14 imagePullPolicy",
	ContainerPort: "1 name, 2 hostPort, 3 containerPort, 4 protocol, 5 hostIP",
	Env: "1 name, 2 value, 3 valueFrom",
	Mount: "1 name, 2 readOnly bool, 3 mountPath, 4 subPath",
	PodStatus:
		"1 phase, 2 conditions Condition[], 3 message, 4 reason, 5 hostIP, 6 podIP, 7 startTime Time, " +
		"8 containerStatuses ContainerStatus[], 9 qosClass, 10 initContainerStatuses ContainerStatus[]",
	ContainerStatus: "1 name, 2 state, 3 lastState, 4 ready bool, 5 restartCount, 6 image, 7 imageID, 8 containerID, 9 started bool",
	Condition: CONDITION,
	Service: `${METADATA}, 2 spec ServiceSpec, 3 status`,
	ServiceSpec: "1 ports ServicePort[], 2 selector {}, 3 clusterIP, 4 type, 5 externalIPs [], 10 externalName, 18 clusterIPs []",
	ServicePort: "1 name, 2 protocol, 3 port, 4 targetPort IntOrString, 5 nodePort",
	EndpointSlice: `${METADATA}, 2 endpoints Endpoint[], 3 ports [], 4 addressType`,
	Endpoint: "1 addresses [], 2 conditions, 3 hostname, 4 targetRef Reference, 6 nodeName, 7 zone",
	Reference: "1 kind, 2 namespace, 3 name, 4 uid, 5 apiVersion, 6 resourceVersion, 7 fieldPath",
	Event:
		`${METADATA}, 2 involvedObject Reference, 3 reason, 4 message, 5 source, 6 firstTimestamp Time, ` +
		"7 lastTimestamp Time, 8 count, 9 type, 10 eventTime Time, 12 action, 14 reportingComponent, 15 reportingInstance",
	Deployment: `${METADATA}, 2 spec DeploymentSpec, 3 status`,
	DeploymentSpec: `${WORKLOAD}, 5 minReadySeconds, 6 revisionHistoryLimit, 7 paused bool, 9 progressDeadlineSeconds`,
	ReplicaSet: `${METADATA}, 2 spec ReplicaSetSpec, 3 status`,
	ReplicaSetSpec: `${WORKLOAD}, 4 minReadySeconds`,
	StatefulSet: `${METADATA}, 2 spec StatefulSetSpec, 3 status`,
	StatefulSetSpec: `${WORKLOAD}, 5 serviceName`,
	DaemonSet: `${METADATA}, 2 spec DaemonSetSpec, 3 status`,
	DaemonSetSpec: "1 selector Selector, 2 template PodTemplate",
	Node: `${METADATA}, 2 spec NodeSpec, 3 status NodeStatus`,
	NodeSpec: "1 podCIDR, 3 providerID, 4 unschedulable bool, 5 taints Taint[], 7 podCIDRs []",
	NodeStatus: "1 capacity {}, 2 allocatable {}, 3 phase, 4 conditions Condition[], 5 addresses Address[]",
	Taint: "1 key, 2 value, 3 effect",
	Address: "1 type, 2 address",
	Toleration: "1 key, 2 operator, 3 value, 4 effect, 5 tolerationSeconds",
	// Fallback for other kinds, such as roles and classes.
	Object: METADATA,
};

/** @typedef {{ name: string, type: string, isList: boolean }} Known */

/** @type {Map<string, Map<number, Known>>} */
const read = new Map();

/**
 * Returns a message's known fields, by field number.
 * @param {string} type @returns {Map<number, Known>}
 */
export function fieldsOf(type) {
	const known = read.get(type);
	if (known) return known;
	// The type comes from stored data, and may be a name such as "constructor".
	const own = Object.hasOwn(MESSAGES, type) ? MESSAGES[type] : "";
	const text = PLAIN.split(" ").includes(type) ? `${METADATA}, 2 spec, 3 status` : own;
	const rows = text.split(", ").filter(Boolean);
	const fields = new Map(
		rows.map((row) => {
			const [number, name, type = ""] = row.split(" ");
			return [Number(number), { name, type: type.replace("[]", ""), isList: type.endsWith("[]") }];
		}),
	);
	read.set(type, fields);
	return fields;
}
