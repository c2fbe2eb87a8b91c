package main

import (
	"bufio"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
)

// serveVerdicts reads one chain per line of standard input, and responds with a line: empty if Go
// accepts the chain, and otherwise the error. Without trusted certificates it only parses.
func serveVerdicts() {
	decoder := json.NewDecoder(bufio.NewReader(os.Stdin))
	for {
		var chain struct {
			Host          string
			Sent, Trusted [][]byte
		}
		if decoder.Decode(&chain) != nil {
			return
		}
		var err error
		if len(chain.Trusted) == 0 {
			_, err = x509.ParseCertificate(chain.Sent[0])
		} else {
			err = verify(wrapped(chain.Trusted), wrapped(chain.Sent), verifyOptions(chain.Host))
		}
		if err != nil {
			fmt.Printf("%q", err)
		}
		fmt.Println()
	}
}

func wrapped(encoded [][]byte) (certificates []*certificate) {
	for _, der := range encoded {
		certificates = append(certificates, &certificate{der: der})
	}
	return
}

// verifyOptions are those of a client that connects to host, or of a server if host is empty.
func verifyOptions(host string) x509.VerifyOptions {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now, DNSName: host}
	if host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	return options
}
