package broker

import (
	"expvar"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/pprof"
	"testing"

	"github.com/stretchr/testify/require"
)

var debugPages = []string{"/debug/vars", "/debug/pprof/", "/debug/pprof/cmdline", "/debug/pprof/goroutine",
	"/debug/pprof/profile", "/debug/pprof/symbol", "/debug/pprof/trace"}

// This test and the next fail if a new Go changes the fields of a mux, or the patterns of its debug pages.
func TestImportPublishesNoDebugPage(t *testing.T) {
	for _, path := range debugPages {
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			_, pattern := http.DefaultServeMux.Handler(httptest.NewRequest(method, path, nil))
			require.Empty(t, pattern, path)
		}
	}
}

func TestOtherRoutesOfTheMuxStay(t *testing.T) {
	mux := http.NewServeMux()
	mux.Handle("GET /debug/vars", expvar.Handler())
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	routes := map[string]string{ // by the target of a GET
		"/debug/vars":            "/",
		"/debug/pprof/":          "/",
		"/orders/7":              "GET /orders/{id}",
		"/files/a/b":             "/files/{path...}",
		"/shop/":                 "/shop/{$}",
		"http://admin.example/x": "admin.example/x",
	}
	for i := range 20 { // A node of the tree keeps many children in a map.
		routes[fmt.Sprint("/page", i)] = fmt.Sprint("/page", i)
	}
	isRegistered := map[string]bool{}
	for _, pattern := range routes {
		if !isRegistered[pattern] {
			mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, pattern) })
		}
		isRegistered[pattern] = true
	}

	removeDebugPages(mux)

	for target, pattern := range routes {
		response := httptest.NewRecorder()
		mux.ServeHTTP(response, httptest.NewRequest(http.MethodGet, target, nil))
		require.Equal(t, pattern, response.Body.String())
	}
	require.NotPanics(t, func() { mux.Handle("GET /debug/vars", expvar.Handler()) }, "a program can add the pages again")
}
