// Package kube writes, watches and lists objects as kube-apiserver does, and verifies every response.
//
// The values are not Kubernetes objects, but have their sizes and their redundancy. The load generator shares its cores with the servers,
// so a value costs one copy of a template and a few patches.
package kube

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
)

// Pod sizes are log-normal, and cut off at both ends.
const (
	podBytesMin    = 4000
	podBytesMax    = 70000
	podBytesMedian = 12500 // of the last version; earlier ones have less status
	podBytesSigma  = 0.6
)

const (
	replicas       = 25   // pods per deployment
	burst          = 5    // consecutive pods that belong to the same deployment
	deploymentsMax = 4000 // bounds the memory for templates; beyond it deployments have more replicas
	namespaces     = 50
	statusShare    = 5 // the last fifth of a pod is its status, which grows with each version
	eventBytes     = 600
	leaseBytes     = 450
	numberDigits   = 8 // every key ends with the number of its object

	podFieldStride     = 1500 // a pod differs from its siblings once in this many bytes: UIDs, addresses, container IDs
	versionFieldStride = 700  // a version differs from the previous one once in this many bytes of its status: timestamps
)

// resource is a kind of object. Each has its own key prefix, connection and watch.
type resource int

const (
	pods resource = iota
	events
	leases
	resources
)

var prefixes = [resources]string{"/registry/pods/", "/registry/events/", "/registry/leases/"}

// deployment is what its pods have in common.
type deployment struct {
	path     string // namespace/name
	template []byte
}

// objects makes keys and values. They depend only on the Config.
type objects struct {
	Config
	deployments []deployment
	event       []byte
	lease       []byte
	cipher      cipher.Block
}

func newObjects(config Config) *objects {
	random := rand.New(rand.NewPCG(config.Seed, 0))
	text := newVocabulary(random)
	o := &objects{Config: config, event: text.template(random, eventBytes), lease: text.template(random, leaseBytes)}
	count := min(max(config.Pods/replicas, 1), deploymentsMax)
	// One size from each quantile, so that the seed doesn't change the amount of data.
	for i, rank := range random.Perm(count) {
		normal := math.Sqrt2 * math.Erfinv(2*(float64(rank)+0.5)/float64(count)-1)
		size := min(max(int(podBytesMedian*math.Exp(podBytesSigma*normal)), podBytesMin), podBytesMax)
		path := fmt.Sprintf("%s/%s-%08x", namespace(i%namespaces), text.word(random), random.Uint32())
		o.deployments = append(o.deployments, deployment{path, text.template(random, size)})
	}
	key := binary.LittleEndian.AppendUint64(make([]byte, 8), config.Seed)
	o.cipher, _ = aes.NewCipher(key) // fails only for other key lengths
	return o
}

func namespace(i int) string { return fmt.Sprintf("team-%02d", i) }

func (o *objects) deploymentOf(pod int) *deployment {
	return &o.deployments[pod/burst%len(o.deployments)]
}

// key returns the key of an object. Keys are not written in key order.
func (o *objects) key(r resource, number int) []byte {
	path := "kube-node-lease/node"
	switch r {
	case pods:
		path = o.deploymentOf(number).path
	case events:
		path = o.deploymentOf(number / eventsPerPod).path
	}
	return fmt.Appendf(nil, "%s%s-%05x-%0*d", prefixes[r], path, o.hash(r, number, -1)>>44, numberDigits, number)
}

// numberOf returns the number at the end of a key, or -1.
func numberOf(key []byte) int {
	number, err := strconv.Atoi(string(key[max(len(key)-numberDigits, 0):]))
	if err != nil {
		return -1
	}
	return number
}

// size returns the length of a value.
func (o *objects) size(r resource, number, version int) int {
	switch r {
	case pods:
		full := len(o.deploymentOf(number).template)
		status := full / statusShare
		return max(full-status+status*min(version+1, o.Versions)/o.Versions, podBytesMin)
	case events:
		return eventBytes
	default:
		return leaseBytes
	}
}

// value returns a version of an object, counted from 0. It reuses buffer.
func (o *objects) value(buffer []byte, r resource, number, version int) []byte {
	identity, change := o.hash(r, number, -1), o.hash(r, number, version)
	switch r {
	case pods:
		template := o.deploymentOf(number).template
		buffer = append(buffer[:0], template[:o.size(r, number, version)]...)
		patch(buffer, podFieldStride, 32, identity)
		patch(buffer[len(template)-len(template)/statusShare:], versionFieldStride, 12, change)
	case events:
		buffer = append(buffer[:0], o.event...)
		patch(buffer, 200, 32, identity)
	default:
		buffer = append(buffer[:0], o.lease...)
		patch(buffer, 200, 32, identity)
		patch(buffer[leaseBytes-40:], 40, 12, change)
	}
	if float64(identity>>11)/(1<<53) < o.Encrypted {
		var iv [aes.BlockSize]byte
		binary.LittleEndian.PutUint64(iv[:], change)
		cipher.NewCTR(o.cipher, iv[:]).XORKeyStream(buffer, buffer)
	}
	return buffer
}

// patch overwrites the first `width` bytes of every `stride` with hexadecimal digits that depend on state.
func patch(value []byte, stride, width int, state uint64) {
	for at := 0; at+width <= len(value); at += stride {
		for i := range width {
			if i%16 == 0 {
				state = mix(state)
			}
			value[at+i] = "0123456789abcdef"[state>>(i%16*4)&15]
		}
	}
}

func (o *objects) hash(r resource, number, version int) uint64 {
	return mix(mix(mix(o.Seed)+uint64(number)<<2+uint64(r)) + uint64(version))
}

// mix is a step of SplitMix64.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// vocabulary holds the words that all deployments choose from.
type vocabulary []string

func newVocabulary(random *rand.Rand) vocabulary {
	const consonants, vowels = "bcdfghklmnprstvw", "aeiou"
	words := make(vocabulary, 2000)
	for i := range words {
		var word []byte
		for range 2 + random.IntN(3) {
			word = append(word, consonants[random.IntN(len(consonants))], vowels[random.IntN(len(vowels))])
		}
		words[i] = string(word)
	}
	return words
}

// word prefers the first words of the vocabulary.
func (v vocabulary) word(random *rand.Rand) string {
	return v[int(float64(len(v))*math.Pow(random.Float64(), 3))]
}

// template returns text that looks like a pod to a compressor: names that occur again in managed fields, fixed phrases, and digests.
func (v vocabulary) template(random *rand.Rand, size int) []byte {
	var names []string
	name := func() string {
		if len(names) < 4 || random.IntN(100) < 55 {
			names = append(names, v.word(random)+"-"+v.word(random))
			return names[len(names)-1]
		}
		return names[random.IntN(len(names))]
	}
	var text []byte
	for len(text) < size {
		switch n := random.IntN(100); {
		case n < 30:
			text = fmt.Appendf(text, "\x3a%c\x0a%s\x12%s:%d", byte(random.IntN(96)), name(), name(), random.IntN(10000))
		case n < 55:
			text = fmt.Appendf(text, `"k:{\"name\":\"%s\"}":{".":{},"f:name":{},"f:value":{}},`, name())
		case n < 67:
			text = fmt.Appendf(text, `"k:{\"mountPath\":\"/var/run/%s\"}":{".":{},"f:mountPath":{},"f:name":{},"f:readOnly":{}},`, name())
		case n < 80:
			text = fmt.Appendf(text, "\x5a%c\x0aapp.kubernetes.io/%s\x12%s", byte(random.IntN(96)), v.word(random), name())
		case n < 95:
			text = fmt.Appendf(text, "\x4a%c\x0a%s\x10\x01\x1a/var/run/%s\x22\x00\x32\x00", byte(random.IntN(96)), name(), name())
		default:
			text = fmt.Appendf(text, "\x12registry.example/%s@sha256:%016x%016x", name(), random.Uint64(), random.Uint64())
		}
	}
	return text[:size]
}
