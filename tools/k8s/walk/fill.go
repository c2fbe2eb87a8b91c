package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/scheme"
)

const (
	// An application is a Deployment, its ReplicaSet and their pods, written in one transaction.
	applicationPods = 98
	// So many variables make a pod of about 4 KB.
	podVariables = 45
)

var applicationResources = map[string]string{"Deployment": "deployments", "ReplicaSet": "replicasets", "Pod": "pods"}

// fill writes namespaces with applications straight to a member, as an apiserver stores them.
func fill(ctx context.Context, arguments []string) error {
	if len(arguments) < 3 {
		return errors.New("usage: fill URL APPLICATIONS NAMESPACE [NAMESPACE...]")
	}
	applications, err := strconv.Atoi(arguments[1])
	if err != nil {
		return err
	}
	client, err := dial(arguments[0])
	if err != nil {
		return err
	}
	defer client.Close()
	for _, namespace := range arguments[2:] {
		if err := store(ctx, client, identified(object("v1", "Namespace", namespace, nil), "", nil)); err != nil {
			return err
		}
		for number := range applications {
			if err := store(ctx, client, application(namespace, fmt.Sprint("app", number))...); err != nil {
				return err
			}
		}
	}
	return nil
}

// drop deletes a namespace of fill in Kubernetes' order: the mark, the contents, the namespace.
func drop(ctx context.Context, arguments []string) error {
	if len(arguments) != 2 {
		return errors.New("usage: drop URL NAMESPACE")
	}
	client, err := dial(arguments[0])
	if err != nil {
		return err
	}
	defer client.Close()
	name := arguments[1]
	now := metav1.Now()
	marked := identified(object("v1", "Namespace", name, nil), "", nil)
	marked.SetDeletionTimestamp(&now)
	if err := store(ctx, client, marked); err != nil {
		return err
	}
	for _, resource := range applicationResources {
		if _, err := client.Delete(ctx, "/registry/"+resource+"/"+name+"/", clientv3.WithPrefix()); err != nil {
			return err
		}
	}
	_, err = client.Delete(ctx, "/registry/namespaces/"+name)
	return err
}

func application(namespace, name string) []*unstructured.Unstructured {
	deployment := identified(object("apps/v1", "Deployment", name, nil), namespace, nil)
	set := identified(object("apps/v1", "ReplicaSet", name, nil), namespace, deployment)
	var variables []any
	for number := range podVariables {
		value := sha256.Sum256(fmt.Append(nil, namespace, name, number))
		variables = append(variables, map[string]any{"name": fmt.Sprint("SETTING_", number), "value": fmt.Sprintf("%x", value)})
	}
	container := map[string]any{"name": "c", "image": "registry.invalid/nothing", "env": variables}
	fields := map[string]any{"spec": map[string]any{"containers": []any{container}}}
	objects := []*unstructured.Unstructured{deployment, set}
	for number := range applicationPods {
		objects = append(objects, identified(object("v1", "Pod", fmt.Sprint(name, "-", number), fields), namespace, set))
	}
	return objects
}

// identified gives an object its namespace, a UID, and its owner if there is one.
func identified(object *unstructured.Unstructured, namespace string, owner *unstructured.Unstructured) *unstructured.Unstructured {
	object.SetNamespace(namespace)
	id := sha256.Sum256([]byte(object.GetKind() + "/" + namespace + "/" + object.GetName()))
	object.SetUID(types.UID(fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:16])))
	if owner != nil {
		object.SetOwnerReferences([]metav1.OwnerReference{*metav1.NewControllerRef(owner, owner.GroupVersionKind())})
	}
	return object
}

func store(ctx context.Context, client *clientv3.Client, objects ...*unstructured.Unstructured) error {
	serializer := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	var puts []clientv3.Op
	for _, object := range objects {
		typed, err := scheme.Scheme.New(object.GroupVersionKind())
		if err != nil {
			return err
		}
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, typed); err != nil {
			return err
		}
		value, err := runtime.Encode(serializer, typed)
		if err != nil {
			return err
		}
		directory := "namespaces"
		if object.GetNamespace() != "" {
			directory = applicationResources[object.GetKind()] + "/" + object.GetNamespace()
		}
		puts = append(puts, clientv3.OpPut("/registry/"+directory+"/"+object.GetName(), string(value)))
	}
	_, err := client.Txn(ctx).Then(puts...).Commit()
	return err
}
