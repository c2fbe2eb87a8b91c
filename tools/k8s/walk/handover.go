package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
)

const (
	handoverSpace = "walk-handover"
	handoverKeys  = "/walk-handover/"
	// A request that takes longer has failed.
	requestTimeout = 20 * time.Second
)

// handover sends requests while the sites are switched, through the apiserver and through a client that lists all members.
// None may fail, unless its member was the leader that handed over.
type handover struct {
	*session
	// The URL of that leader.
	leader string
	ended  atomic.Bool
	mu     sync.Mutex
	// The requests that were sent, and the errors, by the kind of client.
	sent   map[string]int
	errors map[string][]string
}

// answeredBy is the context key under which a request learns which member got its last attempt.
type answeredBy struct{}

func noteMember(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	var member peer.Peer
	err := invoke(ctx, method, request, reply, conn, append(options, grpc.Peer(&member))...)
	if address, ok := ctx.Value(answeredBy{}).(*string); ok {
		*address = fmt.Sprint(member.Addr)
	}
	return err
}

func (s *session) handover() error {
	number := leader(s.ctx, s.members)
	if number == 0 {
		return errors.New("no member leads")
	}
	if err := s.namespace(handoverSpace); err != nil {
		return err
	}
	client, err := dialAll(s.members, grpc.WithChainUnaryInterceptor(noteMember))
	if err != nil {
		return err
	}
	defer client.Close()
	h := &handover{session: s, leader: s.members[number-1], sent: map[string]int{}, errors: map[string][]string{}}
	storageBefore, membersBefore, err := h.errorCounts()
	if err != nil {
		return err
	}
	lease, err := client.Grant(s.ctx, 30)
	if err != nil {
		return err
	}
	renewals, err := client.KeepAlive(s.ctx, lease.ID)
	if err != nil {
		return err
	}
	events := client.Watch(s.ctx, handoverKeys, clientv3.WithPrefix(), clientv3.WithRev(lease.Revision+1))

	var group sync.WaitGroup
	var written atomic.Int64
	for i := range 2 {
		group.Go(func() { h.throughAPIServer(i) })
		group.Go(func() { h.direct(client, fmt.Sprint(handoverKeys, i), lease.ID, &written) })
	}
	eventually(s.ctx, time.Minute, func() bool { return h.count("apiserver") > 8 && h.count("client") > 8 })
	fmt.Println("requests begin")
	eventually(s.ctx, 10*time.Minute, func() bool { _, err := os.Stat(s.stop); return err == nil })
	h.ended.Store(true)
	group.Wait()

	storage, members, err := h.errorCounts()
	if err != nil {
		return err
	}
	for url := range members {
		members[url] -= membersBefore[url]
	}
	h.judge(storage-storageBefore, members)
	s.check(stillRenews(renewals), "the keep-alive stream went on")
	s.check(hasEvents(events, written.Load()), "the watch went on, and has reported all %d acknowledged writes", written.Load())
	return nil
}

func (h *handover) count(kind string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sent[kind]
}

// try sends one request, and returns true if it has succeeded.
func (h *handover) try(kind, what string, send func(context.Context) error) bool {
	var member string
	ctx, cancel := context.WithTimeout(context.WithValue(h.ctx, answeredBy{}, &member), requestTimeout)
	defer cancel()
	err := send(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sent[kind]++
	if err != nil && member != "" && strings.HasSuffix(h.leader, "//"+member) {
		kind = "leader"
	}
	if err != nil {
		h.errors[kind] = append(h.errors[kind], fmt.Sprintf("%s %s: %v", what, member, err))
	}
	return err == nil
}

func (h *handover) throughAPIServer(worker int) {
	in := h.in(handoverSpace, configmaps)
	for !h.ended.Load() && h.ctx.Err() == nil {
		name := fmt.Sprintf("handover-%d-%d", worker, time.Now().UnixNano())
		created := h.try("apiserver", "create", func(ctx context.Context) error {
			_, err := in.Create(ctx, numbered(name, 0), metav1.CreateOptions{})
			return err
		})
		if !created {
			continue
		}
		h.try("apiserver", "get", func(ctx context.Context) error { _, err := in.Get(ctx, name, metav1.GetOptions{}); return err })
		h.try("apiserver", "list", func(ctx context.Context) error { _, err := in.List(ctx, metav1.ListOptions{}); return err })
		h.try("apiserver", "delete", func(ctx context.Context) error { return in.Delete(ctx, name, metav1.DeleteOptions{}) })
	}
}

func (h *handover) direct(client *clientv3.Client, key string, lease clientv3.LeaseID, written *atomic.Int64) {
	for !h.ended.Load() && h.ctx.Err() == nil {
		if h.try("client", "put", func(ctx context.Context) error {
			_, err := client.Put(ctx, key, "v", clientv3.WithLease(lease))
			return err
		}) {
			written.Add(1)
		}
		h.try("client", "get", func(ctx context.Context) error { _, err := client.Get(ctx, key); return err })
		h.try("client", "renew", func(ctx context.Context) error { _, err := client.KeepAliveOnce(ctx, lease); return err })
	}
}

// errorCounts returns how many of the apiserver's requests to the store have failed, and how many calls each member has failed. A
// learner's refusal does not count, because the client then tries another member.
func (h *handover) errorCounts() (float64, map[string]float64, error) {
	client, err := rest.HTTPClientFor(h.rest)
	if err != nil {
		return 0, nil, err
	}
	apiserver, err := fetch(client, h.rest.Host+"/metrics")
	if err != nil {
		return 0, nil, err
	}
	shown, err := certificate()
	if err != nil {
		return 0, nil, err
	}
	members := map[string]float64{}
	for _, url := range h.members {
		page, err := fetch(&http.Client{Transport: &http.Transport{TLSClientConfig: shown}}, url+"/metrics")
		if err != nil {
			return 0, nil, err
		}
		for _, service := range []string{`grpc_service="etcdserverpb.KV"`, `grpc_service="etcdserverpb.Lease"`} {
			calls := func(labels ...string) float64 {
				return total(page, "grpc_server_handled_total", append(labels, service, `grpc_type="unary"`)...)
			}
			members[url] += calls() - calls(`grpc_code="OK"`) - calls(`grpc_code="FailedPrecondition"`)
		}
	}
	return total(apiserver, "etcd_request_errors_total"), members, nil
}

// judge accepts the apiserver's failures only if the leader alone has failed calls, and enough of them. The apiserver does not say which
// member it has asked. Its own count includes the requests of controllers, and those that their clients have repeated.
func (h *handover) judge(storageErrors float64, members map[string]float64) {
	h.check(len(h.errors["client"]) == 0, "of %d requests of a client of both sites, none has failed except %d at the leader %s",
		h.sent["client"], len(h.errors["leader"]), first(h.errors["client"]))
	failed, elsewhere := max(storageErrors, float64(len(h.errors["apiserver"]))), 0.0
	for url, count := range members {
		if url != h.leader {
			elsewhere += count
		}
	}
	h.check(failed == 0 || elsewhere == 0 && failed <= members[h.leader],
		"of %d requests through the apiserver, %.0f have failed; the leader has failed %.0f calls, and the others %.0f %s",
		h.sent["apiserver"], failed, members[h.leader], elsewhere, first(h.errors["apiserver"]))
}

// stillRenews is false if the client has closed the channel, as it does when it gives a lease up.
func stillRenews(renewals <-chan *clientv3.LeaseKeepAliveResponse) bool {
	for range len(renewals) {
		<-renewals
	}
	select {
	case _, open := <-renewals:
		return open
	case <-time.After(time.Minute):
		return false
	}
}

func hasEvents(events clientv3.WatchChan, wanted int64) bool {
	for wanted > 0 {
		select {
		case answer, open := <-events:
			if !open || answer.Err() != nil {
				return false
			}
			for _, event := range answer.Events {
				if event.Type == clientv3.EventTypePut {
					wanted--
				}
			}
		case <-time.After(time.Minute):
			return false
		}
	}
	return true
}
