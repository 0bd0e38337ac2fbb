// Package web has the parts that all HTTP servers of the program share: access control
// (guard.go, listen.go, login.go), input checks (input.go), error responses (problem.go, mux.go), panic
// recovery (recover.go), tracing (trace.go), and start and stop (serve.go, health.go).
//
// # Invariants, each with its guard
//
//  1. No request with a foreign Host header reaches a handler: a web page that
//     points its own name at 127.0.0.1 gets nothing (TestGuard).
//  2. No server listens off loopback without a token (TestCheckListen), and
//     with a token no request without it reaches a handler, GET /healthz
//     excepted (TestGuard).
//  3. No request that a page of another origin sent changes anything
//     (TestGuard).
//  4. Every refusal is application/problem+json (TestMux, TestRecover).
//  5. The token is never logged and never sent (TestGuard).
//  6. A route's own token allows nothing else (TestScopedToken), and the login cookie
//     nothing outside the console or after the logout (TestLogin).
//
// A handler is usually built as
//
//	web.Recover(log, web.Guard(web.Trace(provider, web.Mux(mux)), access))
package web
