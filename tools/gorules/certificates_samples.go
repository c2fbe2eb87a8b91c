package main

import (
	"crypto"
	"crypto/elliptic"
	_ "crypto/md5"
	_ "crypto/sha1"
	_ "crypto/sha512"
	"crypto/x509/pkix"
	"encoding/asn1"
	"math/big"
	"strings"
	"sync"
)

var asked = sync.OnceValue(tell)

// tell generates all certificates and verification cases. Each block covers one real-world
// practice.
func tell() *story {
	s := &story{}
	p256 := elliptic.P256()
	key := func(name string) crypto.Signer { return curveKey(name, p256) }
	both := purposes(serverAuth, clientAuth)
	here := names("DNS:localhost", "IP:127.0.0.1")
	root := s.make("root", nil, key("root"), with(authority(-1), usage(5, 6)))
	// leaf is signed by the root and verified in both roles, unless stated otherwise.
	leaf := func(name string, changes ...change) *certificate {
		made := s.make(name, root, key(name), changes...)
		s.ask([]*certificate{root}, []*certificate{made}, "localhost")
		return made
	}
	chain := func(certificates ...*certificate) []*certificate { return certificates }
	trust := chain
	below := func(by *certificate, name string, changes ...change) *certificate {
		return s.make(name, by, key(name), changes...)
	}

	// What short recipes make.
	usual := leaf("usual", with(here, both))
	leaf("says CA:TRUE", with(authority(-1), here, both))
	leaf("says CA:TRUE with all usages of a CA", with(authority(0), usage(5, 6), here, both))
	leaf("says CA:FALSE", with(extension(19, false, []int{}), here, both))
	leaf("says CA:FALSE with a path length", with(extension(19, true, []int{3}), here, both))
	leaf("of version 1", version(1))
	leaf("of version 1 with extensions", version(1), with(here, both))
	leaf("of version 2", version(2))
	leaf("of version 2 with extensions", version(2), with(here, both))
	leaf("of version 4", version(4), with(here, both))
	leaf("without extensions")
	leaf("with a common name alone", called(subject("localhost")), with(both))
	leaf("without a subject", called(named()), with(here, both))
	leaf("with an e-mail address alone", with(names("EMAIL:a@b.c"), both))
	leaf("without key identifiers where the root has none", with(here))
	leaf("with an identifier of another issuer", with(here, issuerID("another")))
	leaf("whose names are critical", is(func(c *certificate) {
		c.extensions = []pkix.Extension{{Id: here.Id, Critical: true, Value: here.Value}}
	}))

	// Usages.
	leaf("usage: only enciphers keys", with(here, both, usage(2)))
	leaf("usage: only signs certificates", with(here, both, usage(5)))
	leaf("usage: nothing", with(here, both, extension(15, true, asn1.BitString{Bytes: []byte{}, BitLength: 0})))
	leaf("purpose: servers", with(here, purposes(serverAuth)))
	leaf("purpose: clients", with(here, purposes(clientAuth)))
	leaf("purpose: any", with(here, purposes(anyUse)))
	leaf("purpose: any beside code", with(here, purposes(codeSign, anyUse)))
	leaf("purpose: code", with(here, purposes(codeSign)))
	leaf("purpose: a company's own", with(here, purposes(ownUse)))
	leaf("purpose: a company's own and clients", with(here, purposes(ownUse, clientAuth)))
	leaf("purpose: none in the list", with(here, purposes()))

	// Extensions that few have.
	odd := asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 99999, 7}
	leaf("an unknown extension", with(here, pkix.Extension{Id: odd, Value: []byte("anything")}))
	leaf("an unknown critical extension", with(here, pkix.Extension{Id: odd, Critical: true, Value: []byte("anything")}))
	leaf("an extension twice", with(here, here))
	leaf("an unknown extension twice", with(here, pkix.Extension{Id: odd}, pkix.Extension{Id: odd}))
	leaf("a critical identifier of the key", with(here, extension(14, true, []byte("id"))))
	leaf("a critical identifier of the issuer", with(here, pkix.Extension{Id: issuerID("").Id, Critical: true, Value: issuerID("x").Value}))
	leaf("critical names of which none is known", with(extension(17, true, []asn1.RawValue{general("ID:*")})))
	leaf("names of which none is known", with(extension(17, false, []asn1.RawValue{general("ID:*")})))
	leaf("an empty list of names", with(extension(17, false, []asn1.RawValue{})))
	leaf("an address of five bytes", with(extension(17, false, []asn1.RawValue{tagged(2, 7, false, []byte("12345"))})))
	leaf("a name with a letter that isn't ASCII", with(names("DNS:localhost", "DNS:jörg")))
	leaf("a broken key usage", with(here, extension(15, true, []byte("broken"))))
	leaf("an extension with bytes behind its end", with(pkix.Extension{Id: here.Id, Value: append(append([]byte{}, here.Value...), 0)}))
	leaf("an explicit FALSE for critical", is(func(c *certificate) {
		c.raw = append(c.raw, asn1.RawValue{FullBytes: marshal([]any{here.Id, false, here.Value})})
	}))
	leaf("policies that nobody asks for", with(here, policies(asn1.ObjectIdentifier{1, 2, 3})))
	leaf("a policy twice", with(here, policies(asn1.ObjectIdentifier{1, 2, 3}, asn1.ObjectIdentifier{1, 2, 3})))
	leaf("a revocation list's address", with(here, extension(31, false,
		[]any{[]asn1.RawValue{tagged(2, 0, true, marshal(tagged(2, 0, true, marshal(general("URI:http://a/b.crl")))))}})))
	leaf("an OCSP server",
		with(here, pkix.Extension{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 1},
			Value: marshal([]any{[]any{asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 48, 1}, general("URI:http://a/")}})}))
	leaf("Netscape's comment, as openssl.cnf has it",
		with(here, pkix.Extension{Id: asn1.ObjectIdentifier{2, 16, 840, 1, 113730, 1, 13}, Value: marshal("OpenSSL Generated Certificate")}))
	leaf("Netscape's type, critical",
		with(here, pkix.Extension{Id: asn1.ObjectIdentifier{2, 16, 840, 1, 113730, 1, 1}, Critical: true,
			Value: marshal(asn1.BitString{Bytes: []byte{0x80}, BitLength: 1})}))

	// Serial numbers.
	serial := func(content string) change {
		return func(c *certificate) { c.serial = tagged(0, asn1.TagInteger, false, []byte(content)) }
	}
	leaf("serial 0", serial("\x00"), with(here))
	leaf("serial -1", serial("\xff"), with(here))
	leaf("serial with a needless zero", serial("\x00\x01"), with(here))
	leaf("serial without a byte", serial(""), with(here))
	leaf("serial of 20 bytes", serial(strings.Repeat("\x7f", 20)), with(here))
	leaf("serial of 21 bytes", serial("\x00"+strings.Repeat("\xff", 20)), with(here))
	leaf("serial of 40 bytes", serial(strings.Repeat("\x11", 40)), with(here))

	// Times.
	soon, late := utc("270102000000Z"), generalized("21200101000000Z")
	leaf("not valid yet", valid(soon, late), with(here))
	leaf("expired", valid(utc("200101000000Z"), utc("261231235959Z")), with(here))
	leaf("valid to the second", valid(utc("270101000000Z"), utc("270101000000Z")), with(here))
	leaf("valid for less than nothing", valid(late, utc("200101000000Z")), with(here))
	leaf("from 1950", valid(utc("500101000000Z"), late), with(here))
	leaf("until 9999", valid(utc("200101000000Z"), generalized("99991231235959Z")), with(here))
	leaf("times of the wrong kind", valid(generalized("20200101000000Z"), generalized("20300101000000Z")), with(here))
	leaf("a time without seconds", valid(utc("2001010000Z"), late), with(here))
	leaf("a time in another zone", valid(utc("200101000000+0100"), late), with(here))
	leaf("a time in another zone that just ends", valid(utc("200101000000Z"), utc("270101003000+0100")), with(here))
	leaf("a time in another zone that has just not ended", valid(utc("200101000000Z"), utc("261231233000-0100")), with(here))
	leaf("a time without a zone", valid(utc("200101000000"), late), with(here))
	leaf("a time with fractions", valid(utc("200101000000Z"), generalized("21200101000000.5Z")), with(here))
	leaf("30 February", valid(utc("200230000000Z"), late), with(here))
	leaf("a long time in another zone", valid(utc("200101000000Z"), generalized("21200101000000+0000")), with(here))
	leaf("second 60", valid(utc("200101000060Z"), late), with(here))
	leaf("until the year 0", valid(utc("200101000000Z"), generalized("00000101000000Z")), with(here))

	// Subjects.
	subjects := []struct {
		name    string
		subject []byte
	}{
		{"printable subject", named(field(3, asn1.TagPrintableString, "node-1"))},
		{"printable subject with an underscore", named(field(3, asn1.TagPrintableString, "node_1"))},
		{"printable subject with * and &", named(field(3, asn1.TagPrintableString, "*.a & b"))},
		{"Teletex subject", named(field(3, asn1.TagT61String, "J\xf6rg"))},
		{"UTF-16 subject", named(field(3, asn1.TagBMPString, "\x00J\x00\xf6"))},
		{"UTF-16 subject of three bytes", named(field(3, asn1.TagBMPString, "\x00J\x00"))},
		{"universal subject", named(field(3, 28, "\x00\x00\x00J"))},
		{"broken UTF-8 subject", named(field(3, asn1.TagUTF8String, "J\xf6rg"))},
		{"IA5 subject", named(field(3, asn1.TagIA5String, "node"))},
		{"numeric subject", named(field(3, asn1.TagNumericString, "1 2"))},
		{"numeric subject with letters", named(field(3, asn1.TagNumericString, "a"))},
		{"subject with two common names", named(field(3, asn1.TagUTF8String, "one"), field(3, asn1.TagUTF8String, "two"))},
		{"subject of kubeadm", named(field(10, asn1.TagPrintableString, "system:masters"), field(3, asn1.TagPrintableString,
			"kube-etcd-healthcheck-client"))},
		{"subject with an empty common name", named(field(3, asn1.TagUTF8String, ""))},
	}
	for _, each := range subjects {
		leaf(each.name, called(each.subject), with(here))
	}
	pair := append(field(10, asn1.TagUTF8String, "o").Bytes, field(3, asn1.TagUTF8String, "in one set").Bytes...)
	leaf("subject with two fields in one set, in the wrong order",
		called(marshal(tagged(0, asn1.TagSequence, true, marshal(tagged(0, asn1.TagSet, true, pair))))), with(here))

	// Form.
	shape := func(change func(der []byte) []byte) change {
		return is(func(c *certificate) { c.finish = func(c *certificate) { c.der = change(c.der) } })
	}
	leaf("with a byte behind its end", shape(func(der []byte) []byte { return append(der, 0) }), with(here))
	leaf("without its last byte", shape(func(der []byte) []byte { return der[:len(der)-1] }), with(here))
	leaf("with a length in a longer form", shape(func(der []byte) []byte {
		return append([]byte{der[0], 0x83, 0, der[2], der[3]}, der[4:]...)
	}), with(here))
	leaf("with an indefinite length", shape(func(der []byte) []byte {
		return append(append([]byte{der[0], 0x80}, der[4:]...), 0, 0)
	}), with(here))
	leaf("nothing at all", shape(func([]byte) []byte { return nil }))
	leaf("with another algorithm inside than outside", is(func(c *certificate) {
		c.outer, _ = algorithmOf(root.key, crypto.SHA384)
	}), with(here))
	leaf("with a signature that is wrong", shape(func(der []byte) []byte { der[len(der)-1] ^= 1; return der }), with(here))

	// Names of hosts.
	for _, each := range []struct {
		name  string
		hosts []string
	}{
		{"DNS:example.com", []string{"example.com", "EXAMPLE.com", "example.com.", "www.example.com", "example.org", "xample.com"}},
		{"DNS:Example.COM", []string{"example.com"}},
		{"DNS:example.com.", []string{"example.com", "example.com."}},
		{"DNS:*.example.com", []string{"a.example.com", "a.b.example.com", "example.com", ".example.com", "*.example.com", "A.EXAMPLE.COM"}},
		{"DNS:*", []string{"localhost", "example.com", "*"}},
		{"DNS:*.com", []string{"example.com"}},
		{"DNS:*.", []string{"a."}},
		{"DNS:a*.example.com", []string{"ab.example.com", "a*.example.com"}},
		{"DNS:www.*.com", []string{"www.example.com", "www.*.com"}},
		{"DNS:*.*.com", []string{"www.example.com"}},
		{"DNS:my_etcd.local", []string{"my_etcd.local", "my-etcd.local"}},
		{"DNS:_tcp.local", []string{"_tcp.local"}},
		{"DNS:-a.local", []string{"-a.local"}},
		{"DNS:a-.local", []string{"a-.local"}},
		{"DNS:xn--jrg-sna.de", []string{"xn--jrg-sna.de", "XN--JRG-SNA.de"}},
		{"DNS:10.0.0.1", []string{"10.0.0.1"}},
		{"DNS:with space", []string{"with space"}},
		{"DNS:", []string{"a"}},
		{"DNS:.a", []string{".a", "a"}},
		{"DNS:a..b", []string{"a..b"}},
		{"DNS:" + strings.Repeat("a", 70) + ".b", []string{strings.Repeat("a", 70) + ".b"}},
		{"DNS:etcd-0.etcd.default.svc.cluster.local", []string{"etcd-0.etcd.default.svc.cluster.local", "etcd-0.etcd.default.svc.cluster.local."}},
		{"IP:10.0.0.1", []string{"10.0.0.1", "10.0.0.2", "::ffff:10.0.0.1", "[10.0.0.1]", "010.0.0.1", "localhost"}},
		{"IP:::1", []string{"::1", "[::1]", "0:0:0:0:0:0:0:1", "127.0.0.1", "::1%lo"}},
		{"URI:https://example.com/", []string{"example.com"}},
		{"URI:spiffe://cluster.local/ns/etcd", []string{"cluster.local"}},
		{"URI:urn:uuid:f81d4fae", []string{"f81d4fae"}},
		{"URI:https://a b/", []string{"a"}},
		{"URI:https://%zz/", []string{"a"}},
		{"URI:::", []string{"a"}},
		{"EMAIL:a@example.com", []string{"example.com"}},
		{"EMAIL:no address", []string{"a"}},
	} {
		made := s.make("names "+each.name, root, key(each.name), with(names(each.name)))
		s.ask(trust(root), chain(made), each.hosts...)
	}

	// Trust anchors.
	s.ask(nil, chain(usual), "localhost")
	alone := s.make("self-signed", nil, key("alone"), with(here))
	s.ask(trust(alone), chain(alone), "localhost", "elsewhere")
	s.ask(trust(root), chain(alone), "localhost")
	s.ask(trust(root, alone), chain(alone, root), "localhost")
	listed := s.make("self-signed for servers", nil, key("listed"), with(here, purposes(serverAuth)))
	s.ask(trust(listed), chain(listed), "localhost")
	old := s.make("self-signed and expired", nil, key("old"), with(here), valid(utc("200101000000Z"), utc("210101000000Z")))
	s.ask(trust(old), chain(old), "localhost")
	s.ask(trust(usual), chain(usual), "localhost")
	auto := s.make("as --auto-tls makes it", nil, curveKey("auto", elliptic.P521()), called(named(field(10, asn1.TagPrintableString, "etcd"))),
		with(usage(0, 2, 6), purposes(serverAuth), authority(-1), here))
	s.ask(trust(auto), chain(auto), "localhost")
	s.ask(trust(alone), chain(below(alone, "signed by one that is no CA", with(here))), "localhost")
	s.ask(trust(auto), chain(below(auto, "signed by one that may not sign certificates", with(here))), "localhost")
	other := s.make("another root of the same name", nil, key("other"), called(root.subject), with(authority(-1)))
	s.ask(trust(other), chain(usual), "localhost")
	s.ask(trust(other, root), chain(usual), "localhost")
	// A client may send the root, and whatever else.
	s.ask(trust(root), chain(usual, root), "localhost")
	s.ask(trust(root), chain(usual, alone, other, auto), "localhost")
	s.ask(trust(root), chain(usual, usual, usual), "localhost")

	// CAs as found in practice.
	for _, each := range []struct {
		name    string
		changes []change
	}{
		{"CA of version 1", []change{version(1)}},
		{"CA of version 1 with extensions", []change{version(1), with(authority(-1))}},
		{"CA of version 2", []change{version(2)}},
		{"CA without extensions", nil},
		{"CA with CA:FALSE", []change{with(extension(19, false, []int{}))}},
		{"CA without usages", []change{with(authority(-1))}},
		{"CA that may only sign lists", []change{with(authority(-1), usage(6))}},
		{"CA with an empty usage", []change{with(authority(-1), extension(15, true, asn1.BitString{Bytes: []byte{}, BitLength: 0}))}},
		{"CA whose constraints aren't critical", []change{with(extension(19, false, []bool{true}))}},
		{"CA with path length 0", []change{with(authority(0))}},
		{"CA for servers", []change{with(authority(-1), purposes(serverAuth))}},
		{"CA for clients", []change{with(authority(-1), purposes(clientAuth))}},
		{"CA for code", []change{with(authority(-1), purposes(codeSign))}},
		{"CA for anything", []change{with(authority(-1), purposes(anyUse))}},
		{"CA that is expired", []change{with(authority(-1)), valid(utc("200101000000Z"), utc("260101000000Z"))}},
		{"CA that isn't valid yet", []change{with(authority(-1)), valid(soon, late)}},
		{"CA with an unknown critical extension", []change{with(authority(-1), pkix.Extension{Id: odd, Critical: true, Value: []byte("x")})}},
		{"CA with an identifier", []change{with(authority(-1), ownID("one"))}},
		{"CA with a wrong signature", []change{with(authority(-1)), shape(func(der []byte) []byte { der[len(der)-1] ^= 1; return der })}},
	} {
		// Once as the root, and once below one.
		ca := s.make(each.name, nil, key(each.name), each.changes...)
		signed := below(ca, "signed by a "+each.name, with(here, both, issuerID("another")))
		s.ask(trust(ca), chain(signed), "localhost")
		between := s.make("intermediate "+each.name, root, key(each.name), append([]change{called(ca.subject)}, each.changes...)...)
		s.ask(trust(root), chain(signed, between), "localhost")
		s.ask(trust(between), chain(signed), "localhost")
	}

	// Long ways.
	first := below(root, "first", with(authority(-1), usage(5)))
	second := below(first, "second", with(authority(-1), usage(5)))
	third := below(second, "third", with(authority(-1), usage(5)))
	far := below(third, "three below the root", with(here, both))
	s.ask(trust(root), chain(far, third, second, first), "localhost")
	s.ask(trust(root), chain(far, first, second, third), "localhost")
	s.ask(trust(root), chain(far, first, usual, third, root, second), "localhost")
	s.ask(trust(root), chain(far, third, first), "localhost")
	s.ask(trust(root), chain(far), "localhost")
	s.ask(trust(root, first, second, third), chain(far), "localhost")
	s.ask(trust(third), chain(far), "localhost")
	s.ask(trust(second), chain(far, third), "localhost")
	short := s.make("root with path length 1", nil, key("short"), with(authority(1)))
	one := below(short, "one below path length 1", with(authority(-1)))
	two := below(one, "two below path length 1", with(authority(-1)))
	s.ask(trust(short), chain(below(one, "within the path length", with(here)), one), "localhost")
	s.ask(trust(short), chain(below(two, "beyond the path length", with(here)), two, one), "localhost")
	// The same CA, signed by itself and by another one, as when a company changes its root.
	crossed := s.make("root, signed by another", other, root.key, called(root.subject), with(authority(-1)))
	newer := s.make("newer root", nil, key("newer"), with(authority(-1)))
	across := s.make("root, signed by a newer one", newer, root.key, called(root.subject), with(authority(-1)))
	s.ask(trust(newer), chain(usual, across), "localhost")
	s.ask(trust(newer), chain(usual, crossed, across), "localhost")
	s.ask(trust(newer, root), chain(usual, across), "localhost")
	renewed := s.make("root, renewed with its key", nil, root.key, called(root.subject), with(authority(-1)))
	s.ask(trust(renewed), chain(usual), "localhost")
	// Two that sign each other lead nowhere.
	left := s.make("left", nil, key("left"), with(authority(-1)))
	right := s.make("right", left, key("right"), with(authority(-1)))
	back := s.make("left, signed by right", right, left.key, called(left.subject), with(authority(-1)))
	s.ask(trust(root), chain(below(left, "in a circle", with(here)), back, right), "localhost")
	s.ask(trust(left), chain(below(left, "out of a circle", with(here)), back, right), "localhost")
	// Many of one name cost a signature each.
	for _, count := range []int{20, 120} {
		many := chain(usual)
		for i := range count {
			many = append(many, s.make("one of "+string(rune('0'+count/100))+" many "+big.NewInt(int64(i)).String(), nil, key("many"),
				called(first.subject), with(authority(-1))))
		}
		many[0] = below(first, "signed by one of many "+big.NewInt(int64(count)).String(), with(here))
		s.ask(trust(root), append(many, first))
	}

	// Purposes of those above count for those below.
	for _, each := range []struct {
		name string
		uses []asn1.ObjectIdentifier
	}{{"servers", []asn1.ObjectIdentifier{serverAuth}}, {"clients", []asn1.ObjectIdentifier{clientAuth}}, {"own use",
		[]asn1.ObjectIdentifier{ownUse}}} {
		between := below(root, "intermediate for "+each.name, with(authority(-1), purposes(each.uses...)))
		s.ask(trust(root), chain(below(between, "without purpose below one for "+each.name, with(here)), between), "localhost")
		s.ask(trust(root), chain(below(between, "for any purpose below one for "+each.name, with(here, purposes(anyUse))), between), "localhost")
		s.ask(trust(root), chain(below(between, "for both below one for "+each.name, with(here, both)), between), "localhost")
	}

	constrained(s, root, key)
	demanding(s, root, key)
	keys(s, here)

	// Those of which single bytes are changed.
	below(root, "damaged with an elliptic key", with(names("DNS:localhost", "IP:127.0.0.1", "URI:https://a.b/c", "EMAIL:a@b.c"), authority(1),
		usage(0, 2), both, ownID("an id"), issuerID("its id"), policies(odd), limits(true, "DNS:a.b", "not IP:10.0.0.0/8")))
	s.make("damaged with an RSA key", root, rsaKey("damaged", 1024), with(here))
	return s
}

// constrained is about CAs that may only sign some names.
func constrained(s *story, root *certificate, key func(string) crypto.Signer) {
	for _, each := range []struct {
		limits  []string
		allowed []string // One certificate for each, with all names in it that a comma divides.
	}{
		{[]string{"DNS:example.com"},
			[]string{"DNS:example.com", "DNS:a.example.com", "DNS:example.org", "DNS:badexample.com", "DNS:EXAMPLE.COM", "DNS:*.example.com", "DNS:*.com", "IP:10.0.0.1",
				"EMAIL:a@b.c", "DNS:a.example.com,DNS:b.org", "DNS:a.example.com.", ""}},
		{[]string{"DNS:.example.com"}, []string{"DNS:example.com", "DNS:a.example.com"}},
		{[]string{"DNS:"}, []string{"DNS:anything"}},
		{[]string{"DNS:a.com", "DNS:b.com", "DNS:a-b.com", "DNS:x.b.com"}, []string{"DNS:a.com", "DNS:c.b.com", "DNS:x.a-b.com", "DNS:c.com"}},
		{[]string{"not DNS:example.com"},
			[]string{"DNS:example.com", "DNS:a.example.com", "DNS:example.org", "DNS:*.example.com", "DNS:*.com", "IP:10.0.0.1"}},
		{[]string{"not DNS:a.example.com"}, []string{"DNS:*.example.com", "DNS:b.example.com", "DNS:*.a.example.com"}},
		{[]string{"DNS:example.com", "not DNS:a.example.com"}, []string{"DNS:a.example.com", "DNS:b.example.com"}},
		{[]string{"IP:10.0.0.0/8"}, []string{"IP:10.1.2.3", "IP:11.0.0.1", "IP:::1", "DNS:localhost", "DNS:localhost,IP:10.0.0.1"}},
		{[]string{"IP:fd00::/8"}, []string{"IP:fd00::1", "IP:::1", "IP:10.0.0.1"}},
		{[]string{"not IP:0.0.0.0/0"}, []string{"IP:10.0.0.1", "IP:::1", "DNS:localhost"}},
		{[]string{"IP:10.0.0.0/8", "IP:10.1.0.0/16", "IP:192.168.0.0/16"},
			[]string{"IP:10.2.0.1", "IP:10.1.0.1", "IP:192.168.9.9", "IP:192.169.0.1"}},
		{[]string{"EMAIL:example.com"},
			[]string{"EMAIL:a@example.com", "EMAIL:a@b.example.com", "EMAIL:a@example.org", "DNS:localhost", "EMAIL:nonsense"}},
		{[]string{"EMAIL:.example.com"}, []string{"EMAIL:a@example.com", "EMAIL:a@b.example.com"}},
		{[]string{"EMAIL:a@example.com"}, []string{"EMAIL:a@example.com", "EMAIL:a@EXAMPLE.com", "EMAIL:A@example.com", "EMAIL:b@example.com"}},
		{[]string{"URI:example.com"},
			[]string{"URI:https://example.com/x", "URI:https://a.example.com", "URI:https://example.org", "URI:https://example.com:2379/", "URI:urn:x",
				"URI:https://10.0.0.1/", "DNS:localhost"}},
		{[]string{"not URI:.example.com"}, []string{"URI:spiffe://a.example.com/x", "URI:spiffe://example.com/x", "URI:https://u@example.org/"}},
		{[]string{"ID:nobody knows this"}, []string{"DNS:localhost"}},
		{[]string{"DNS:with space"}, []string{"DNS:localhost"}},
		{[]string{"DNS:a."}, []string{"DNS:a"}},
	} {
		for _, critical := range []bool{true, false} {
			label := "limited to " + strings.Join(each.limits, " ")
			if !critical {
				label += ", not critical"
				each.allowed = each.allowed[:1]
			}
			between := s.make(label, root, key(label), with(authority(-1), limits(critical, each.limits...)))
			self := s.make("root "+label, nil, key(label), called(between.subject), with(authority(-1), limits(critical, each.limits...)))
			for _, allowed := range each.allowed {
				changes := []change{}
				if allowed != "" {
					changes = append(changes, with(names(strings.Split(allowed, ",")...)))
				}
				leaf := s.make(allowed+" "+label, between, key("limited"), changes...)
				s.ask([]*certificate{root}, []*certificate{leaf, between})
				s.ask([]*certificate{self}, []*certificate{leaf})
			}
		}
	}
}

// demanding is about CAs that want policies below them.
func demanding(s *story, root *certificate, key func(string) crypto.Signer) {
	one, two, anyPolicy := asn1.ObjectIdentifier{1, 2, 3, 1}, asn1.ObjectIdentifier{1, 2, 3, 2}, asn1.ObjectIdentifier{2, 5, 29, 32, 0}
	demand := func(after int) pkix.Extension {
		return extension(36, true, []asn1.RawValue{tagged(2, 0, false, []byte{byte(after)})})
	}
	for _, each := range []struct {
		name          string
		between, leaf []pkix.Extension
	}{
		{"a policy is wanted and there", []pkix.Extension{demand(0), policies(one)}, []pkix.Extension{policies(one)}},
		{"a policy is wanted, another is there", []pkix.Extension{demand(0), policies(one)}, []pkix.Extension{policies(two)}},
		{"a policy is wanted, none is there", []pkix.Extension{demand(0), policies(one)}, nil},
		{"any policy is wanted and there", []pkix.Extension{demand(0), policies(anyPolicy)}, []pkix.Extension{policies(two)}},
		{"any policy is wanted, none is there", []pkix.Extension{demand(0), policies(anyPolicy)}, nil},
		{"a policy is wanted, any is there", []pkix.Extension{demand(0), policies(one)}, []pkix.Extension{policies(anyPolicy)}},
		{"a policy is wanted further below", []pkix.Extension{demand(3), policies(one)}, nil},
		{"a policy is wanted of a CA without", []pkix.Extension{demand(0)}, []pkix.Extension{policies(one)}},
		{"a policy is called otherwise below", []pkix.Extension{demand(0), policies(one), extension(33, true,
			[][]asn1.ObjectIdentifier{{one, two}})}, []pkix.Extension{policies(two)}},
		{"a policy is called otherwise below, and the old name is there", []pkix.Extension{demand(0), policies(one), extension(33, true,
			[][]asn1.ObjectIdentifier{{one, two}})}, []pkix.Extension{policies(one)}},
		{"any policy is called otherwise below", []pkix.Extension{policies(anyPolicy), extension(33, true,
			[][]asn1.ObjectIdentifier{{anyPolicy, two}})}, []pkix.Extension{policies(two)}},
		{"any policy doesn't count below", []pkix.Extension{demand(0), policies(one), extension(54, true, 0)}, []pkix.Extension{policies(anyPolicy)}},
		{"a leaf that wants a policy of itself", nil, []pkix.Extension{demand(0)}},
	} {
		between := s.make("CA: "+each.name, root, key(each.name), with(authority(-1)), with(each.between...))
		leaf := s.make(each.name, between, key("leaf"), with(each.leaf...))
		s.ask([]*certificate{root}, []*certificate{leaf, between})
		s.ask([]*certificate{between}, []*certificate{leaf})
	}
}

// keys covers key and signature algorithms, each for a CA and for a client.
func keys(s *story, here pkix.Extension) {
	for _, each := range []struct {
		name   string
		key    crypto.Signer
		hashes []crypto.Hash
	}{
		{"RSA 1024", rsaKey("1024", 1024), []crypto.Hash{crypto.SHA1, crypto.SHA256, crypto.SHA384, crypto.SHA512}},
		{"RSA 1536", rsaKey("1536", 1536), []crypto.Hash{crypto.SHA256}},
		{"RSA 2047", rsaKey("2047", 2047), []crypto.Hash{crypto.SHA256}},
		{"RSA 2048", rsaKey("2048", 2048), []crypto.Hash{crypto.MD5, crypto.SHA1, crypto.SHA256, crypto.SHA384, crypto.SHA512}},
		{"RSA 2056", rsaKey("2056", 2056), []crypto.Hash{crypto.SHA256}},
		{"RSA 3072", rsaKey("3072", 3072), []crypto.Hash{crypto.SHA256}},
		{"RSA 4096", rsaKey("4096", 4096), []crypto.Hash{crypto.SHA512}},
		{"P-224", curveKey("224", elliptic.P224()), []crypto.Hash{crypto.SHA256}},
		{"P-256", curveKey("256", elliptic.P256()), []crypto.Hash{crypto.SHA1, crypto.SHA256, crypto.SHA384, crypto.SHA512}},
		{"P-384", curveKey("384", elliptic.P384()), []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512}},
		{"P-521", curveKey("521", elliptic.P521()), []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512}},
		{"Ed25519", edwardsKey("ed"), []crypto.Hash{0}},
	} {
		ca := s.make("CA "+each.name, nil, each.key, with(authority(-1)))
		for _, hash := range each.hashes {
			leaf := s.make(each.name+" signs with "+hash.String(), ca, curveKey("leaf", elliptic.P256()), with(here), signed(each.key, hash))
			s.ask([]*certificate{ca}, []*certificate{leaf})
		}
		if strings.HasPrefix(each.name, "RSA") {
			for _, hash := range []crypto.Hash{crypto.SHA256, crypto.SHA384} {
				leaf := s.make(each.name+" signs with a salt and "+hash.String(), ca, curveKey("leaf", elliptic.P256()), with(here), pss(hash))
				s.ask([]*certificate{ca}, []*certificate{leaf})
			}
		}
	}
}
