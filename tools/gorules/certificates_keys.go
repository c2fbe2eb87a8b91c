package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509/pkix"
	"encoding/asn1"
	"math/big"
	"math/rand/v2"
)

// Keys are derived from their names, so the generated files change only when Go's behaviour does.
// Never use them for anything else.

func randomOf(name string) *rand.ChaCha8 { return rand.NewChaCha8(sha256.Sum256([]byte(name))) }

func curveKey(name string, curve elliptic.Curve) *ecdsa.PrivateKey {
	secret := make([]byte, (curve.Params().BitSize+7)/8)
	randomOf(name).Read(secret)
	secret[0] = 0 // It must be below the order of the curve.
	key, err := ecdsa.ParseRawPrivateKey(curve, secret)
	if err != nil {
		panic(err)
	}
	return key
}

func edwardsKey(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

// longKeys has the keys that were made already, since that takes seconds.
var longKeys = map[string]*rsa.PrivateKey{}

func rsaKey(name string, bits int) *rsa.PrivateKey {
	if key, made := longKeys[name]; made {
		return key
	}
	random := randomOf(name)
	exponent := big.NewInt(65537)
	for {
		p, q := prime(random, (bits+1)/2), prime(random, bits/2)
		modulus := new(big.Int).Mul(p, q)
		one := big.NewInt(1)
		order := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
		secret := new(big.Int).ModInverse(exponent, order)
		if modulus.BitLen() != bits || secret == nil {
			continue
		}
		key := &rsa.PrivateKey{PublicKey: rsa.PublicKey{N: modulus, E: 65537}, D: secret, Primes: []*big.Int{p, q}}
		key.Precompute()
		longKeys[name] = key
		return key
	}
}

func prime(random *rand.ChaCha8, bits int) *big.Int {
	bytes := make([]byte, (bits+7)/8)
	random.Read(bytes)
	number := new(big.Int).SetBytes(bytes)
	for i := bits; i < len(bytes)*8; i++ {
		number.SetBit(number, i, 0)
	}
	number.SetBit(number, bits-1, 1).SetBit(number, bits-2, 1).SetBit(number, 0, 1)
	for !number.ProbablyPrime(20) {
		number.Add(number, big.NewInt(2))
	}
	return number
}

var null = asn1.RawValue{FullBytes: []byte{5, 0}}

// algorithmOf says how a key signs a hash, and what a certificate says of that.
func algorithmOf(key crypto.Signer, hash crypto.Hash) (pkix.AlgorithmIdentifier, crypto.SignerOpts) {
	switch key.(type) {
	case *rsa.PrivateKey:
		last := map[crypto.Hash]int{crypto.MD5: 4, crypto.SHA1: 5, crypto.SHA256: 11, crypto.SHA384: 12, crypto.SHA512: 13}[hash]
		return pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 1, last}, Parameters: null}, hash
	case *ecdsa.PrivateKey:
		if hash == crypto.SHA1 {
			return pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 1}}, hash
		}
		last := map[crypto.Hash]int{crypto.SHA224: 1, crypto.SHA256: 2, crypto.SHA384: 3, crypto.SHA512: 4}[hash]
		return pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, last}}, hash
	default:
		return pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 3, 101, 112}}, crypto.Hash(0)
	}
}

// signed makes the issuer sign with another hash than SHA-256.
func signed(by crypto.Signer, hash crypto.Hash) change {
	return func(c *certificate) { c.algorithm, c.hash = algorithmOf(by, hash) }
}

// pss makes an RSA key sign by PSS, with a salt as long as the hash.
func pss(hash crypto.Hash) change {
	return func(c *certificate) {
		last := map[crypto.Hash]int{crypto.SHA256: 1, crypto.SHA384: 2, crypto.SHA512: 3}[hash]
		named := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{2, 16, 840, 1, 101, 3, 4, 2, last}, Parameters: null}
		mask := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 1, 8},
			Parameters: asn1.RawValue{FullBytes: marshal(named)}}
		parameters := marshal(struct {
			Hash pkix.AlgorithmIdentifier `asn1:"explicit,tag:0"`
			Mask pkix.AlgorithmIdentifier `asn1:"explicit,tag:1"`
			Salt int                      `asn1:"explicit,tag:2"`
		}{named, mask, hash.Size()})
		c.algorithm = pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 1, 10},
			Parameters: asn1.RawValue{FullBytes: parameters}}
		c.hash = &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash, Hash: hash}
	}
}

// sign is deterministic: elliptic keys are when nothing is random, and a salt follows from its name.
func sign(key crypto.Signer, message []byte, options crypto.SignerOpts) ([]byte, error) {
	if options.HashFunc() != 0 {
		hash := options.HashFunc().New()
		hash.Write(message)
		message = hash.Sum(nil)
	}
	if _, salted := options.(*rsa.PSSOptions); salted {
		return key.Sign(randomOf("salt"), message, options)
	}
	return key.Sign(nil, message, options)
}
