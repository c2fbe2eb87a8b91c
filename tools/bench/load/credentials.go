package load

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"net"
	"os"
	"strings"
)

// Credentials are what a client shows of itself: a certificate, a user, both or nothing. Without a certificate there is no TLS.
type Credentials struct {
	CA, Cert, Key  string // files
	User, Password string
	Dial           func(context.Context, string) (net.Conn, error) // if set, Client connects through it

	tls *tls.Config // what the files hold, read once
}

// Flags returns the flags that pass them to a helper process.
func (c Credentials) Flags() []string {
	var all []string
	if c.Cert != "" {
		all = append(all, "--cacert="+c.CA, "--cert="+c.Cert, "--key="+c.Key)
	}
	if c.User != "" {
		all = append(all, "--user="+c.User+":"+c.Password)
	}
	return all
}

// credentialFlags defines the flags. The function that it returns is called when they are parsed.
func credentialFlags(f *flag.FlagSet) func() (Credentials, error) {
	var c Credentials
	f.StringVar(&c.CA, "cacert", "", "")
	f.StringVar(&c.Cert, "cert", "", "")
	f.StringVar(&c.Key, "key", "", "")
	user := f.String("user", "", "")
	return func() (Credentials, error) {
		c.User, c.Password, _ = strings.Cut(*user, ":")
		return c, c.read()
	}
}

func (c *Credentials) read() error {
	if c.Cert == "" {
		return nil
	}
	mine, err := tls.LoadX509KeyPair(c.Cert, c.Key)
	if err != nil {
		return err
	}
	ca, err := os.ReadFile(c.CA)
	if err != nil {
		return err
	}
	c.tls = &tls.Config{Certificates: []tls.Certificate{mine}, RootCAs: x509.NewCertPool()}
	if !c.tls.RootCAs.AppendCertsFromPEM(ca) {
		return errors.New("load: no certificate in " + c.CA)
	}
	return nil
}

// dial connects for HTTP/2. With TLS, the handshake is part of it.
func (c Credentials) dial(endpoint string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: crowdTimeout}
	_, address, _ := strings.Cut(endpoint, "://")
	if c.tls == nil {
		return dialer.Dial("tcp", address)
	}
	config := c.tls.Clone()
	config.NextProtos = []string{"h2"}
	return tls.DialWithDialer(&dialer, "tcp", address, config)
}
