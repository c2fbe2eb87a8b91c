package main

import (
	"slices"
	"strings"
)

// scenarios returns all scenarios in the order of the report.
func scenarios() []Scenario {
	return append(slices.Concat(kubernetes(), overloads(), saturatedMembers(), memory()),
		incompressible(), idleMembers(), oneMember(), threeMembers(), sharedConnection(), idleConnections(),
		emptyStart(), smallStore(), usualStore(), million(), space(), failover(3, 3), failover(5, 2),
		watching(), leasing(), joining(), overTLS(), withUsers(), loggingIn(), backingUp(), auditing(), converting(), copying(),
		atScale(), saturation(), manySmallKeys(), uncachedUpdates(), largeStore(), hugeJoin(), twoSites(),
		nodeLeases(), idleControlPlane(),
	)
}

const (
	quickWorkloads = "put-polite,put-64,put-64-cost,put-1000,range-l-64,range-l-64-cost,range-s-64,txn-put," +
		"3m-put-64,3m-range-l-64,empty-start,fanout-one-key,keep-alive-64"
	// The compiler optimizes for size what these do not run.
	trainedWorkloads = quickWorkloads + ",k8s-1m,k8s-steady,k8s-burst,k8s-3m,incompressible,tls-put-64,auth-range-l-64," +
		"lease-expiry,watch-catch-up,fill,restart,list-whole,list-stream,list-pages,snapshot-save,snapshot-restore,compact,join"
	smokeWorkloads = "k8s-1m,incompressible,idle-connections,put-polite,put-64,range-l-64-cost,saturated-get,shared-connection," +
		"txn-mixed,usual-lists,restart,list,tls-put-64,auth-put-64,overload-1m-small-fast,keys-compact,keys-list-50,large-load,copy," +
		"node-leases,idle-control-plane,uncached,huge-join"
)

// matches reports whether a workload was requested: by the name of its scenario, by its own name, or by a prefix of it that isn't a whole name
// itself (`put` stands for all puts, but `put-1` doesn't match `put-1000`).
func matches(only []string, scenario, workload string) bool {
	if len(only) == 0 {
		return true
	}
	for _, token := range only {
		if token == scenario || token == workload || strings.HasPrefix(workload, token) && !isWorkload(token) {
			return true
		}
	}
	return false
}

func isWorkload(id string) bool {
	for _, s := range scenarios() {
		for _, w := range s.Workloads {
			if w.ID == id {
				return true
			}
		}
	}
	return false
}
