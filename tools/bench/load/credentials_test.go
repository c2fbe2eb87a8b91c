package load

import (
	"crypto/tls"
	"flag"
	"path/filepath"
	"testing"
)

// The server accepts only the client generated with its certificates, also when they are passed as
// flags.
func TestCertificates(t *testing.T) {
	dir := t.TempDir()
	shown, flags, err := MakeCertificates(dir)
	if err != nil {
		t.Fatal(err)
	}
	if len(flags) != 4 || flags[0] != "--cert-file="+filepath.Join(dir, "server.crt") {
		t.Errorf("%q", flags)
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key"))
	if err != nil {
		t.Fatal(err)
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{pair}, ClientCAs: shown.tls.RootCAs, ClientAuth: tls.RequireAndVerifyClientCert, NextProtos: []string{"h2"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	f := flag.NewFlagSet("", flag.ContinueOnError)
	parsed := credentialFlags(f)
	shown.User, shown.Password = "somebody", "a:b"
	if err := f.Parse(shown.Flags()); err != nil {
		t.Fatal(err)
	}
	same, err := parsed()
	if err != nil || same.User != "somebody" || same.Password != "a:b" {
		t.Fatalf("%+v, %v", same, err)
	}
	nameless := same
	nameless.tls = &tls.Config{RootCAs: shown.tls.RootCAs}
	for _, c := range []struct {
		who Credentials
		in  bool
	}{{shown, true}, {same, true}, {nameless, false}} {
		accepted := make(chan error, 1)
		go func() {
			conn, err := listener.Accept()
			if err == nil {
				err = conn.(*tls.Conn).Handshake()
				conn.Close()
			}
			accepted <- err
		}()
		conn, dialed := c.who.dial("https://" + listener.Addr().String())
		if err := <-accepted; (err == nil) != c.in {
			t.Errorf("let in: %v, want %v", err, c.in)
		}
		if dialed == nil {
			conn.Close()
		}
	}
}
