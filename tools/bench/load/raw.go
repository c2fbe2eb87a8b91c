package load

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

// Raw is a gRPC client that does as little as possible with responses: it reads frames, finds the borders of messages and counts fields,
// but decodes and keeps nothing. The server shares two cores with its load, so every microsecond of the client is missing for the server,
// and a client that decodes a million events would measure itself.
type Raw struct {
	conn   net.Conn
	framer *http2.Framer
	window int
	scheme string
	token  string // of the user who has logged in, if any

	mu      sync.Mutex // writes of frames, and the two below
	streams map[uint32]*RawStream
	nextID  uint32

	granted atomic.Int64 // the sum of the server's window updates for the connection

	unacked int   // bytes read since the connection's last window update
	failed  error // set before done is closed
	done    chan struct{}
}

// RawStream is a single call.
type RawStream struct {
	raw  *Raw
	id   uint32
	walk walker
	end  func()                          // after each message
	keep *[]byte                         // receives the content, if not nil
	done func(content []byte, err error) // replaces Done, if not nil

	head    [5]byte
	headLen int
	left    int // bytes of the message that are still to come
	unacked int

	status string // grpc-status and its text, when not 0
	Done   chan struct{}
	Bytes  int64 // received; valid once Done
}

// DialRaw connects, and logs in if there is a user. The window is the number of bytes that the server may send ahead, for each stream and for
// the whole connection.
func DialRaw(who Credentials, endpoint string, window int) (*Raw, error) {
	conn, err := who.dial(endpoint)
	if err != nil {
		return nil, err
	}
	scheme, _, _ := strings.Cut(endpoint, "://")
	r := &Raw{
		conn: conn, window: window, scheme: scheme, streams: map[uint32]*RawStream{}, nextID: 1,
		done: make(chan struct{}),
	}
	r.framer = http2.NewFramer(conn, bufio.NewReaderSize(conn, min(window, 256<<10)))
	r.framer.SetReuseFrames()
	r.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	if _, err := io.WriteString(conn, http2.ClientPreface); err == nil {
		err = r.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: uint32(window)})
	}
	if err == nil && window > 65535 {
		err = r.framer.WriteWindowUpdate(0, uint32(window-65535))
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	go r.read()
	if who.User != "" {
		var answer etcdserverpb.AuthenticateResponse
		if err := r.Call("/etcdserverpb.Auth/Authenticate", &etcdserverpb.AuthenticateRequest{Name: who.User, Password: who.Password}, &answer); err != nil {
			r.Close()
			return nil, err
		}
		r.token = answer.Token
	}
	return r, nil
}

// Close ends the connection and waits for its reader.
func (r *Raw) Close() {
	r.conn.Close()
	<-r.done
}

// Open begins a call. The reader calls field for each top-level field of each message, and end after each message.
func (r *Raw) Open(path string, field func(number int, value uint64, length int), end func()) (*RawStream, error) {
	s := &RawStream{raw: r, end: end, Done: make(chan struct{})}
	s.walk.field = field
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, h := range r.headersOf(path) {
		if err := encoder.WriteField(h); err != nil {
			return nil, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.register(s); err != nil {
		return nil, err
	}
	return s, r.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: block.Bytes(), EndHeaders: true})
}

func (r *Raw) headersOf(path string) (headers []hpack.HeaderField) {
	for _, h := range [][2]string{
		{":method", "POST"}, {":scheme", r.scheme}, {":path", path}, {":authority", r.conn.RemoteAddr().String()},
		{"content-type", "application/grpc"}, {"te", "trailers"}, {"user-agent", "rusd-bench"}, {"token", r.token},
	} {
		if h[1] != "" {
			headers = append(headers, hpack.HeaderField{Name: h[0], Value: h[1]})
		}
	}
	return headers
}

// register gives a call its id. The caller holds the lock.
func (r *Raw) register(s *RawStream) error {
	if r.streams == nil {
		return r.failed
	}
	s.id = r.nextID
	r.nextID += 2
	r.streams[s.id] = s
	return nil
}

// Call makes a unary RPC and decodes the response.
func (r *Raw) Call(path string, request, answer proto.Message) error {
	message, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	s, err := r.Open(path, func(int, uint64, int) {}, func() {})
	if err != nil {
		return err
	}
	var content []byte
	s.keep = &content
	if err := s.Send(true, message); err != nil {
		return err
	}
	if err := s.Wait(crowdTimeout); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return proto.Unmarshal(content, answer)
}

// Nested says that each message only wraps (in field 1) the one whose fields are wanted, as with RangeStream. To be called before Send.
func (s *RawStream) Nested(yes bool) {
	if yes {
		s.walk.nested = 1
	}
}

// Send writes messages; last says that there will be no more. It doesn't watch the server's window, because our requests are small. But
// their sum must stay below 64 KiB between two window updates, so the caller waits for responses.
func (s *RawStream) Send(last bool, messages ...[]byte) error {
	var data []byte
	for _, m := range messages {
		data = append(data, 0)
		data = binary.BigEndian.AppendUint32(data, uint32(len(m)))
		data = append(data, m...)
	}
	s.raw.mu.Lock()
	defer s.raw.mu.Unlock()
	const frameMax = 16384
	for len(data) > frameMax {
		if err := s.raw.framer.WriteData(s.id, false, data[:frameMax]); err != nil {
			return err
		}
		data = data[frameMax:]
	}
	return s.raw.framer.WriteData(s.id, last, data)
}

func (r *Raw) read() {
	err := r.readFrames()
	r.mu.Lock()
	r.failed = err
	open := r.streams
	r.streams = nil
	r.mu.Unlock()
	for _, s := range open {
		s.finish(err.Error())
	}
	close(r.done)
}

func (r *Raw) readFrames() error {
	for {
		frame, err := r.framer.ReadFrame()
		if err != nil {
			return err
		}
		switch f := frame.(type) {
		case *http2.DataFrame:
			err = r.data(f)
		case *http2.MetaHeadersFrame:
			r.headers(f)
		case *http2.RSTStreamFrame:
			r.finish(f.StreamID, fmt.Sprintf("raw: stream reset: %v", f.ErrCode))
		case *http2.WindowUpdateFrame:
			if f.StreamID == 0 {
				r.granted.Add(int64(f.Increment))
			}
		case *http2.PingFrame:
			if !f.IsAck() {
				err = r.locked(func() error { return r.framer.WritePing(true, f.Data) })
			}
		case *http2.SettingsFrame:
			if !f.IsAck() {
				err = r.locked(r.framer.WriteSettingsAck)
			}
		case *http2.GoAwayFrame:
			err = fmt.Errorf("raw: the server goes away: %v %s", f.ErrCode, f.DebugData())
		}
		if err != nil {
			return err
		}
	}
}

func (r *Raw) locked(write func() error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return write()
}

func (r *Raw) stream(id uint32) *RawStream {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.streams[id]
}

func (r *Raw) data(f *http2.DataFrame) error {
	n := int(f.Length)
	s := r.stream(f.StreamID)
	if s != nil && !s.take(f.Data()) {
		return errors.New("raw: what the server sent is no protobuf")
	}
	if r.unacked += n; r.unacked >= r.window/4 {
		if err := r.locked(func() error { return r.framer.WriteWindowUpdate(0, uint32(r.unacked)) }); err != nil {
			return err
		}
		r.unacked = 0
	}
	if s == nil {
		return nil
	}
	s.Bytes += int64(n)
	if f.StreamEnded() {
		r.finish(s.id, "")
		return nil
	}
	if s.unacked += n; s.unacked >= r.window/4 {
		if err := r.locked(func() error { return r.framer.WriteWindowUpdate(s.id, uint32(s.unacked)) }); err != nil {
			return err
		}
		s.unacked = 0
	}
	return nil
}

// take processes the messages in a piece of the stream.
func (s *RawStream) take(p []byte) bool {
	for len(p) > 0 {
		if s.left == 0 {
			n := copy(s.head[s.headLen:], p)
			s.headLen += n
			p = p[n:]
			if s.headLen < len(s.head) {
				return true
			}
			s.headLen = 0
			s.left = int(binary.BigEndian.Uint32(s.head[1:]))
			s.walk.reset()
			if s.left == 0 {
				s.end()
			}
			continue
		}
		n := min(s.left, len(p))
		if s.keep != nil {
			*s.keep = append(*s.keep, p[:n]...)
		}
		if !s.walk.write(p[:n]) {
			return false
		}
		p, s.left = p[n:], s.left-n
		if s.left == 0 {
			s.end()
		}
	}
	return true
}

func (r *Raw) headers(f *http2.MetaHeadersFrame) {
	if !f.StreamEnded() {
		return
	}
	var code, text string
	for _, h := range f.Fields {
		switch h.Name {
		case "grpc-status":
			code = h.Value
		case "grpc-message":
			text = h.Value
		}
	}
	if code == "0" {
		r.finish(f.StreamID, "")
	} else {
		r.finish(f.StreamID, fmt.Sprintf("raw: status %s: %s", code, text))
	}
}

func (r *Raw) finish(id uint32, status string) {
	r.mu.Lock()
	s := r.streams[id]
	delete(r.streams, id)
	r.mu.Unlock()
	if s != nil {
		s.finish(status)
	}
}

func (s *RawStream) finish(status string) {
	switch s.status = status; {
	case s.done == nil:
		close(s.Done)
	case status == "":
		s.done(*s.keep, nil)
	default:
		s.done(nil, errors.New(status))
	}
}

// Wait waits for the end of a call, but no longer than most.
func (s *RawStream) Wait(most time.Duration) error {
	select {
	case <-s.Done:
		if s.status != "" {
			return errors.New(s.status)
		}
		return nil
	case <-time.After(most):
		return errors.New("raw: the call doesn't end")
	}
}
