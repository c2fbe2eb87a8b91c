package load

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// Pipeline sends many small unary calls in one write, and needs no goroutine for any of them. Only one goroutine may use it.
type Pipeline struct {
	raw           *Raw
	headers       []hpack.HeaderField
	block, frames bytes.Buffer
	encoder       *hpack.Encoder
	framer        *http2.Framer
	data          []byte
	sent          int64 // bytes that count against the server's window
}

// DialPipeline opens a connection for calls of one method. It ends with the context.
func DialPipeline(ctx context.Context, who Credentials, endpoint, path string) (*Pipeline, error) {
	raw, err := DialRaw(who, endpoint, WideWindow)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, raw.Close)
	p := &Pipeline{raw: raw, headers: raw.headersOf(path)}
	p.encoder, p.framer = hpack.NewEncoder(&p.block), http2.NewFramer(&p.frames, nil)
	return p, nil
}

// Add queues a request of less than 16 KiB. The connection's reader calls done with the outcome.
func (p *Pipeline) Add(request []byte, done func(response []byte, err error)) error {
	r := p.raw
	p.data = append(binary.BigEndian.AppendUint32(append(p.data[:0], 0), uint32(len(request))), request...)
	for p.sent += int64(len(p.data)); p.sent > DefaultWindow+r.granted.Load(); {
		if err := p.Flush(); err != nil {
			return err
		}
		select {
		case <-r.done:
			return r.failed
		case <-time.After(time.Millisecond):
		}
	}
	s := &RawStream{raw: r, end: func() {}, keep: new([]byte), done: done}
	s.walk.field = func(int, uint64, int) {}
	if err := r.locked(func() error { return r.register(s) }); err != nil {
		return err
	}
	p.block.Reset()
	for _, h := range p.headers {
		_ = p.encoder.WriteField(h) // a buffer never fails
	}
	return errors.Join(p.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: p.block.Bytes(), EndHeaders: true}),
		p.framer.WriteData(s.id, true, p.data))
}

// Flush sends the queued requests. It takes no lock, which would stop the reader: a connection does not interleave two writes.
func (p *Pipeline) Flush() error {
	_, err := p.frames.WriteTo(p.raw.conn)
	return err
}
