package kube

import (
	"cmp"
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"rusd/tools/bench/load"
)

const (
	// IdlePeriod is the time after which the requests of an idle control plane repeat: the interval of its compactions.
	IdlePeriod = 5 * time.Minute
	// IdleTick is the resolution of their schedule.
	IdleTick = 100 * time.Millisecond
	// MasterLeaseTTL is that of the etcd lease which kube-apiserver grants for each renewal of its endpoint, and leaves to expire.
	MasterLeaseTTL = 15 * time.Second
	idleNodes      = 3
)

// chore is a periodic request. Its times are in ticks.
type chore struct {
	every, at int
	run       func(context.Context) error
}

// ControlPlane is the requests of one idle control plane with three nodes, at Kubernetes' default intervals.
type ControlPlane []chore

// NewControlPlane sends nothing yet. No two writes share a tick, because the components do not know of each other.
func (d *Driver) NewControlPlane() ControlPlane {
	const second, period = int(time.Second / IdleTick), int(IdlePeriod / IdleTick)
	number := 0
	object := func(r resource, key string) *idleObject {
		number++
		return &idleObject{Driver: d, resource: r, number: number, name: key}
	}
	master, compactor := object(leases, "/registry/masterleases/192.0.2.1"), object(leases, "compact_rev_key")
	master.lastBytes, compactor.lastBytes = 130, 40
	plane := ControlPlane{
		{2 * second, 0, object(leases, prefixes[leases]+"kube-system/kube-controller-manager").update},
		{2 * second, 7, object(leases, prefixes[leases]+"kube-system/kube-scheduler").update},
		{10 * second, 3, object(leases, prefixes[leases]+"kube-system/apiserver").update},
		{10 * second, 23, func(ctx context.Context) error {
			granted, err := d.clients[leases].Grant(ctx, int64(MasterLeaseTTL.Seconds()))
			if err != nil {
				return err
			}
			master.attached = int64(granted.ID)
			return master.update(ctx)
		}},
		{second, 5, func(ctx context.Context) error { _, err := d.Revision(ctx); return err }}, // reads /registry/health
		// It comes early, so that the work that it causes ends within the period.
		{period, 17, func(ctx context.Context) error {
			previous := compactor.revision
			if err := compactor.update(ctx); err != nil {
				return err
			}
			return d.Compact(ctx, cmp.Or(previous, compactor.revision-1), false)
		}},
	}
	for i := range idleNodes {
		plane = append(plane,
			chore{10 * second, 51 + 2*second*i, object(leases, fmt.Sprint(prefixes[leases], "kube-node-lease/node-", i)).update},
			chore{period, 514 + 90*second*i, object(pods, fmt.Sprint("/registry/minions/node-", i)).update})
	}
	return plane
}

// Run sends the requests of so many periods. The pacer releases the ticks.
func (c ControlPlane) Run(ctx context.Context, periods int, pacer *load.Pacer) error {
	for tick := range periods * int(IdlePeriod/IdleTick) {
		pacer.Wait(ctx)
		for _, chore := range c {
			if tick%chore.every != chore.at {
				continue
			}
			if err := chore.run(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// idleObject is a key that one component rewrites, with the values of a resource.
type idleObject struct {
	*Driver
	resource           resource
	name               string
	number, version    int
	lastBytes          int // if not 0, only the end of the value is written
	revision, attached int64
}

func (o *idleObject) update(ctx context.Context) error {
	o.version++
	value := o.value(nil, o.resource, o.number, o.version)
	if o.lastBytes > 0 {
		value = value[len(value)-o.lastBytes:]
	}
	put := &pb.PutRequest{Key: []byte(o.name), Value: value, Lease: o.attached}
	response, err := o.kv[o.resource].Txn(ctx, swap(put, o.revision))
	if err == nil && !response.Succeeded && o.attached != 0 { // it has expired between two runs
		response, err = o.kv[o.resource].Txn(ctx, swap(put, 0))
	}
	if err == nil && !response.Succeeded {
		err = fmt.Errorf("compare-and-swap of %s failed at its current mod revision %d", o.name, o.revision)
	}
	o.revision = response.GetHeader().GetRevision()
	return err
}
