package web

import (
	"context"
	"net/http"
	"runtime"
	"sync"
	"weak"
)

// shutdowns maps a weak pointer to each of a program's own servers to a function that returns its
// shutdown context. A server cannot forget a shutdown hook, so all its requests share one.
var shutdowns sync.Map

// untilShutdown returns a context that ends when the program's own server, which has received a request,
// begins to shut down. It never ends for a request without a server, as in a test.
func untilShutdown(request context.Context) context.Context {
	server, ok := request.Value(http.ServerContextKey).(*http.Server)
	if !ok {
		return context.Background()
	}

	key := weak.Make(server)
	watch := func() context.Context {
		ctx, cancel := context.WithCancel(context.Background())
		server.RegisterOnShutdown(cancel)
		runtime.AddCleanup(server, shutdowns.Delete, any(key))
		return ctx
	}
	stored, _ := shutdowns.LoadOrStore(key, sync.OnceValue(watch))
	return stored.(func() context.Context)()
}
