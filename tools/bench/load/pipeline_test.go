package load

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// echo returns the lease of a put as its revision, and refuses a put without one.
type echo struct{ pb.UnimplementedKVServer }

func (echo) Put(_ context.Context, put *pb.PutRequest) (*pb.PutResponse, error) {
	if put.Lease == 0 {
		return nil, errors.New("refused")
	}
	return &pb.PutResponse{Header: &pb.ResponseHeader{Revision: put.Lease}}, nil
}

func TestAPipelineAnswersEachCallBeyondTheFirstWindow(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	pb.RegisterKVServer(server, echo{})
	go server.Serve(listener)
	defer server.Stop()
	p, err := DialPipeline(t.Context(), Credentials{}, "http://"+listener.Addr().String(), "/etcdserverpb.KV/Put")
	var pending sync.WaitGroup
	for i := int64(0); i < 500 && err == nil; i++ {
		request, _ := proto.Marshal(&pb.PutRequest{Value: make([]byte, 1000), Lease: i})
		pending.Add(1)
		err = p.Add(request, func(message []byte, err error) {
			defer pending.Done()
			var response pb.PutResponse
			if (err != nil) != (i == 0) || proto.Unmarshal(message, &response) != nil || response.GetHeader().GetRevision() != i {
				t.Errorf("call %d: %v, %v", i, &response, err)
			}
		})
	}
	if err == nil {
		err = p.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	pending.Wait()
}
