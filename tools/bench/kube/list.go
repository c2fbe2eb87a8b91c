package kube

import (
	"context"
	"fmt"
	"io"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// ListPages lists all pods in pages, and verifies them.
func (d *Driver) ListPages(ctx context.Context) error { return d.listAndVerify(ctx, prefixes[pods]) }

// ListNamespaces lists the pods of each namespace in pages, and verifies them.
func (d *Driver) ListNamespaces(ctx context.Context) error {
	var all []string
	for i := range namespaces {
		all = append(all, prefixes[pods]+namespace(i)+"/")
	}
	return d.listAndVerify(ctx, all...)
}

func (d *Driver) listAndVerify(ctx context.Context, sortedPrefixes ...string) error {
	l := d.histories[pods].newListing()
	for _, prefix := range sortedPrefixes {
		if err := d.listPages(ctx, l, prefix); err != nil {
			return err
		}
	}
	return d.verifyCurrent(l)
}

// verifyCurrent verifies a listing that began after the last write.
func (d *Driver) verifyCurrent(l *listing) error {
	if acked := d.acked[pods].Load(); l.revision < acked {
		return fmt.Errorf("LIST at revision %d is stale: revision %d was acknowledged", l.revision, acked)
	}
	return d.histories[pods].verifyListing(l)
}

func rangeOf(prefix string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
}

// listPages adds the pods below a prefix to l. All pages are read at the revision of the listing's first page.
func (d *Driver) listPages(ctx context.Context, l *listing, prefix string) error {
	request := rangeOf(prefix)
	request.Limit = int64(d.PageSize)
	for total := int64(-1); ; {
		request.Revision = l.revision
		page, err := d.kv[pods].Range(ctx, request, anySize)
		if err != nil {
			return fmt.Errorf("LIST: %w", err)
		}
		if l.revision == 0 {
			l.revision = page.Header.Revision
		}
		if total < 0 {
			total = l.count + page.Count
		}
		left := total - l.count
		if page.Count != left || int64(len(page.Kvs)) != min(left, request.Limit) || page.More != (left > request.Limit) {
			return fmt.Errorf("LIST: a page has %d keys, count %d and more=%t, but %d keys are left", len(page.Kvs), page.Count, page.More, left)
		}
		if err := l.add(d.histories[pods], page.Kvs); err != nil {
			return fmt.Errorf("LIST: %w", err)
		}
		if !page.More {
			return nil
		}
		request.Key = append(slices.Clone(l.last), 0)
	}
}

// ListStream lists all pods with RangeStream, and verifies them.
func (d *Driver) ListStream(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := d.kv[pods].RangeStream(ctx, rangeOf(prefixes[pods]), anySize)
	l := d.histories[pods].newListing()
	for err == nil {
		var chunk *pb.RangeStreamResponse
		if chunk, err = stream.Recv(); err == nil {
			l.revision = max(l.revision, chunk.GetRangeResponse().GetHeader().GetRevision())
			err = l.add(d.histories[pods], chunk.GetRangeResponse().GetKvs())
		}
	}
	if err != io.EOF {
		return fmt.Errorf("RangeStream: %w", err)
	}
	return d.verifyCurrent(l)
}
