// Package web has the parts that all of outlog's HTTP servers share: access control (guard.go,
// listen.go, login.go), input checks (input.go), error responses (problem.go, mux.go), panic
// recovery (recover.go), tracing (trace.go), and startup and shutdown (serve.go, health.go).
//
// # Invariants and their tests
//
//  1. A request with a foreign Host header reaches no handler, which prevents DNS rebinding
//     (TestGuard).
//  2. A server without a token listens only on loopback (TestCheckListen). If there is a token,
//     every request except GET /healthz must be authenticated (TestGuard).
//  3. A cross-origin request changes nothing (TestGuard).
//  4. Every error response is application/problem+json (TestMux, TestRecover).
//  5. The token appears in no log and no response (TestGuard).
//  6. A route's token is valid only for that route (TestScopedToken). The session cookie is valid
//     only in the console, and only until logout (TestLogin).
//
// A handler is usually built as
//
//	web.Recover(log, web.Guard(web.Trace(provider, web.Mux(mux)), access))
package web
