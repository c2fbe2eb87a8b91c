package load

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// MakeCertificates makes a CA, a server and a client, all with ECDSA P-256 keys, and writes them into dir. It returns what the client shows,
// and the flags with which a server asks for it. The server's certificate, server.crt, is valid for 127.0.0.1 and the given addresses.
func MakeCertificates(dir string, addresses ...net.IP) (Credentials, []string, error) {
	at := func(name string) string { return filepath.Join(dir, name) }
	ca := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "bench-ca"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	server := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "bench-server"}, IPAddresses: append([]net.IP{net.IPv4(127, 0, 0, 1)}, addresses...),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	client := &x509.Certificate{
		SerialNumber: big.NewInt(3), Subject: pkix.Name{CommonName: "bench-client"},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	caKey, err := issue(at("ca"), ca, ca, nil)
	if err == nil {
		_, err = issue(at("server"), server, ca, caKey)
	}
	if err == nil {
		_, err = issue(at("client"), client, ca, caKey)
	}
	if err != nil {
		return Credentials{}, nil, err
	}
	shown := Credentials{CA: at("ca.crt"), Cert: at("client.crt"), Key: at("client.key")}
	flags := []string{"--cert-file=" + at("server.crt"), "--key-file=" + at("server.key"), "--trusted-ca-file=" + at("ca.crt"), "--client-cert-auth"}
	return shown, flags, shown.read()
}

// issue makes a key and a certificate, which the issuer signs, or the key itself if there is no other. It writes PATH.crt and PATH.key.
func issue(path string, subject, issuer *x509.Certificate, by crypto.Signer) (crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	if by == nil {
		by = key
	}
	subject.NotBefore, subject.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	cert, err := x509.CreateCertificate(rand.Reader, subject, issuer, key.Public(), by)
	if err != nil {
		return nil, err
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(path+".crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o644); err != nil {
		return nil, err
	}
	return key, os.WriteFile(path+".key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600)
}
