// Command throttle is a reverse proxy that makes an S3 server behave like a busy hosted store with
// Object Lock: it throttles in bursts, loses responses, and refuses an upload without a checksum.
//
//	throttle SEED LISTEN-ADDRESS STORE-ADDRESS
package main

import (
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strconv"
	"sync"
	"time"
)

const burst = 2 * time.Second

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: throttle SEED LISTEN-ADDRESS STORE-ADDRESS")
	}
	seed, err := strconv.ParseUint(os.Args[1], 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	random := rand.New(rand.NewPCG(seed, 0))
	store := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: os.Args[3]})
	var mutex sync.Mutex
	var burstEnd time.Time
	log.Fatal(http.ListenAndServe(os.Args[2], http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		mutex.Lock()
		draw := random.IntN(200)
		if draw == 0 {
			burstEnd = time.Now().Add(burst)
		}
		isThrottled := draw < 8 || time.Now().Before(burstEnd)
		mutex.Unlock()
		switch {
		case isThrottled:
			refuse(response, request, http.StatusServiceUnavailable, "SlowDown")
		case request.Method == http.MethodPut && request.Header.Get("x-amz-checksum-sha256") == "":
			refuse(response, request, http.StatusBadRequest, "InvalidRequest")
		case draw < 14:
			store.ServeHTTP(httptest.NewRecorder(), request)
			refuse(response, request, http.StatusGatewayTimeout, "GatewayTimeout")
		default:
			store.ServeHTTP(response, request)
		}
	})))
}

func refuse(response http.ResponseWriter, request *http.Request, status int, code string) {
	_, _ = io.Copy(io.Discard, request.Body)
	http.Error(response, "<Error><Code>"+code+"</Code></Error>", status)
}
