package main

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net"
	"strings"
	"time"
)

// Certificates take several files, since many test cases share the same ones:
//
//	certificates          each certificate, and whether Go can parse it
//	certificates-chains   whether Go accepts a chain, as a server and as a client
//	certificates-damaged  whether Go can parse a certificate with one corrupted byte
func init() {
	formats["certificates"] = func() []answer { return asked().certificates() }
	formats["certificates-chains"] = func() []answer { return asked().chains }
	formats["certificates-damaged"] = func() []answer { return asked().damaged() }
}

// The verification time of all cases. Certificates are valid from 2020 to 2120 by default.
var now = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// A certificate is assembled by hand, because crypto/x509 cannot generate malformed ones.
type certificate struct {
	name             string
	key              crypto.Signer
	der              []byte
	subject          []byte
	issuer           []byte
	version          int
	serial           asn1.RawValue
	from, until      asn1.RawValue
	publicKey        []byte
	algorithm, outer pkix.AlgorithmIdentifier
	hash             crypto.SignerOpts
	extensions       []pkix.Extension
	raw              []asn1.RawValue // More extensions, as they are.
	finish           func(*certificate)
}

type change func(*certificate)

type story struct {
	made   []*certificate
	chains []answer
}

// A question is one verification case: the chain presented, leaf first, and its verifier: a server
// checking a client, or a client connecting to host.
type question struct {
	Host    string   `json:"host,omitempty"`
	Sent    []string `json:"sent"`
	Trusted []string `json:"trusted"`
}

func (s *story) make(name string, by *certificate, key crypto.Signer, changes ...change) *certificate {
	c := &certificate{name: name, key: key, subject: subject(name), version: 3, from: utc("200101000000Z"), until: generalized("21200101000000Z")}
	c.serial = integer(big.NewInt(int64(len(s.made) + 1)))
	var err error
	if c.publicKey, err = x509.MarshalPKIXPublicKey(key.Public()); err != nil {
		panic(err)
	}
	signer := key
	if by != nil {
		c.issuer, signer = by.subject, by.key
	}
	c.algorithm, c.hash = algorithmOf(signer, crypto.SHA256)
	for _, change := range changes {
		change(c)
	}
	if by == nil && c.issuer == nil {
		c.issuer = c.subject
	}
	if c.outer.Algorithm == nil {
		c.outer = c.algorithm
	}
	type body struct {
		Version    int `asn1:"optional,explicit,default:0,tag:0"`
		Serial     asn1.RawValue
		Algorithm  pkix.AlgorithmIdentifier
		Issuer     asn1.RawValue
		Validity   []asn1.RawValue
		Subject    asn1.RawValue
		PublicKey  asn1.RawValue
		Extensions []asn1.RawValue `asn1:"optional,omitempty,explicit,tag:3"`
	}
	for _, each := range c.extensions {
		c.raw = append(c.raw, asn1.RawValue{FullBytes: marshal(each)})
	}
	raw := func(der []byte) asn1.RawValue { return asn1.RawValue{FullBytes: der} }
	signed := marshal(body{c.version - 1, c.serial, c.algorithm, raw(c.issuer),
		[]asn1.RawValue{c.from, c.until}, raw(c.subject), raw(c.publicKey), c.raw})
	signature, err := sign(signer, signed, c.hash)
	if err != nil {
		panic(fmt.Sprintf("%s: %v", name, err))
	}
	c.der = marshal(struct {
		Body      asn1.RawValue
		Algorithm pkix.AlgorithmIdentifier
		Signature asn1.BitString
	}{raw(signed), c.outer, asn1.BitString{Bytes: signature, BitLength: len(signature) * 8}})
	if c.finish != nil {
		c.finish(c)
	}
	s.made = append(s.made, c)
	return c
}

// ask writes down what Go says to each side: whether a server lets in the client that shows this, and whether a client that wants to speak to
// one of these hosts believes the server.
func (s *story) ask(trusted []*certificate, sent []*certificate, hosts ...string) {
	names := func(certificates []*certificate) (names []string) {
		for _, each := range certificates {
			names = append(names, each.name)
		}
		return
	}
	for _, host := range append([]string{""}, hosts...) {
		asked := answer{Sample: sent[0].name, Value: question{host, names(sent), names(trusted)}}
		if err := verify(trusted, sent, verifyOptions(host)); err != nil {
			asked.Error = err.Error()
		}
		s.chains = append(s.chains, asked)
	}
}

// verify does as etcd and crypto/tls do: what can't be read is refused, wherever it stands.
func verify(trusted []*certificate, sent []*certificate, options x509.VerifyOptions) error {
	for _, each := range trusted {
		root, err := x509.ParseCertificate(each.der)
		if err != nil {
			return err
		}
		options.Roots.AddCert(root)
	}
	var leaf *x509.Certificate
	for i, each := range sent {
		read, err := x509.ParseCertificate(each.der)
		if err != nil {
			return err
		}
		if i == 0 {
			leaf = read
		} else {
			options.Intermediates.AddCert(read)
		}
	}
	_, err := leaf.Verify(options)
	return err
}

func (s *story) certificates() (answers []answer) {
	for _, each := range s.made {
		said := answer{Sample: each.name, Value: base64.StdEncoding.EncodeToString(each.der)}
		if _, err := x509.ParseCertificate(each.der); err != nil {
			said.Error = err.Error()
		}
		answers = append(answers, said)
	}
	return
}

// damaged corrupts bytes of some certificates. The signed part is parsed before the signature is
// verified.
func (s *story) damaged() (answers []answer) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, each := range s.made {
		if !strings.HasPrefix(each.name, "damaged ") {
			continue
		}
		for range 700 {
			der := bytes.Clone(each.der)
			at, to := random.IntN(len(der)), random.IntN(256)
			der[at] = byte(to)
			said := answer{Sample: each.name, Value: []int{at, to}}
			if _, err := x509.ParseCertificate(der); err != nil {
				said.Error = err.Error()
			}
			answers = append(answers, said)
		}
	}
	return
}

func marshal(value any) []byte {
	der, err := asn1.Marshal(value)
	if err != nil {
		panic(err)
	}
	return der
}

func tagged(class, tag int, constructed bool, content []byte) asn1.RawValue {
	return asn1.RawValue{Class: class, Tag: tag, IsCompound: constructed, Bytes: content}
}

func utc(text string) asn1.RawValue { return tagged(0, asn1.TagUTCTime, false, []byte(text)) }
func generalized(text string) asn1.RawValue {
	return tagged(0, asn1.TagGeneralizedTime, false, []byte(text))
}
func integer(number *big.Int) asn1.RawValue {
	return asn1.RawValue{FullBytes: marshal(number)}
}

// subject is a name with a common name alone.
func subject(name string) []byte { return named(field(3, asn1.TagUTF8String, name)) }

func named(fields ...asn1.RawValue) []byte {
	var name []byte
	for _, each := range fields {
		name = append(name, marshal(each)...)
	}
	return marshal(tagged(0, asn1.TagSequence, true, name))
}

// field is one part of a name: 3 is the common name, 10 the organization.
func field(kind int, tag int, text string) asn1.RawValue {
	pair := marshal([]any{asn1.ObjectIdentifier{2, 5, 4, kind}, tagged(0, tag, false, []byte(text))})
	return tagged(0, asn1.TagSet, true, pair)
}

func is(apply func(*certificate)) change { return apply }

func with(extensions ...pkix.Extension) change {
	return func(c *certificate) { c.extensions = append(c.extensions, extensions...) }
}

func valid(from, until asn1.RawValue) change {
	return func(c *certificate) { c.from, c.until = from, until }
}

func called(subject []byte) change { return func(c *certificate) { c.subject = subject } }

func version(number int) change { return func(c *certificate) { c.version = number } }

func extension(kind int, critical bool, value any) pkix.Extension {
	der, isDer := value.([]byte)
	if !isDer {
		der = marshal(value)
	}
	return pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, kind}, Critical: critical, Value: der}
}

// authority is what makes a CA; pathlen below 0 sets no limit.
func authority(pathlen int) pkix.Extension {
	return extension(19, true, struct {
		CA      bool
		PathLen int `asn1:"optional,default:-1"`
	}{true, pathlen})
}

// usage is a key usage of these bits: 0 signs, 2 enciphers keys, 5 signs certificates.
func usage(bits ...int) pkix.Extension {
	value, last := make([]byte, 2), 0
	for _, bit := range bits {
		value[bit/8] |= 0x80 >> (bit % 8)
		last = max(last, bit)
	}
	return extension(15, true, asn1.BitString{Bytes: value[:last/8+1], BitLength: last + 1})
}

var (
	serverAuth = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 1}
	clientAuth = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 2}
	codeSign   = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 3}
	anyUse     = asn1.ObjectIdentifier{2, 5, 29, 37, 0}
	ownUse     = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 99999, 1}
)

func purposes(uses ...asn1.ObjectIdentifier) pkix.Extension { return extension(37, false, uses) }

// general is a name as a certificate has it beside its subject: DNS:, IP:, URI:, EMAIL:; for a constraint an IP has a mask.
func general(name string) asn1.RawValue {
	kind, text, _ := strings.Cut(name, ":")
	if kind == "IP" {
		if ip, network, err := net.ParseCIDR(text); err == nil {
			if ip.To4() != nil {
				ip = ip.To4()
			}
			return tagged(2, 7, false, append(bytes.Clone(ip), network.Mask...))
		}
		ip := net.ParseIP(text)
		if ip.To4() != nil {
			ip = ip.To4()
		}
		return tagged(2, 7, false, ip)
	}
	return tagged(2, map[string]int{"OTHER": 0, "EMAIL": 1, "DNS": 2, "URI": 6, "ID": 8}[kind], false, []byte(text))
}

func names(all ...string) pkix.Extension {
	var values []asn1.RawValue
	for _, each := range all {
		values = append(values, general(each))
	}
	return extension(17, false, values)
}

// limits are name constraints; those that begin with "not " are excluded.
func limits(critical bool, all ...string) pkix.Extension {
	var trees [2][]byte
	for _, each := range all {
		name, excluded := strings.CutPrefix(each, "not ")
		tree := marshal([]asn1.RawValue{general(name)})
		if excluded {
			trees[1] = append(trees[1], tree...)
		} else {
			trees[0] = append(trees[0], tree...)
		}
	}
	var values []asn1.RawValue
	for i, each := range trees {
		if len(each) > 0 {
			values = append(values, tagged(2, i, true, each))
		}
	}
	return extension(30, critical, values)
}

func ownID(id string) pkix.Extension { return extension(14, false, marshal([]byte(id))) }
func issuerID(id string) pkix.Extension {
	return extension(35, false, []asn1.RawValue{tagged(2, 0, false, []byte(id))})
}
func policies(ids ...asn1.ObjectIdentifier) pkix.Extension {
	var values [][]asn1.ObjectIdentifier
	for _, id := range ids {
		values = append(values, []asn1.ObjectIdentifier{id})
	}
	return extension(32, false, values)
}
