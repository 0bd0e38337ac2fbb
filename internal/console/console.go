// Package console serves the web pages on which an operator inspects a running node
// and repairs what is stuck.
//
//	/                  health, parts, the last hour, dead letters, the latest events
//	/find              events by id, aggregate, type, time and text
//	/event/{id}        the history of one event
//	/consumer/{name}   one consumer, with pause, resume and reset
//	/history           what people and processes have done
//	/sites             the sites of a headquarters
//	POST /act          an action, after a page that says what it means
//
// The pages work without JavaScript. One script refreshes the first page in place, unless the
// user is interacting with it. Links are relative, so the pages work below any path and behind
// a proxy. Permission to act is checked before a request gets here: see web.MayAct.
//
// The outlog command asks a running node through the routes of peer.go.
package console

import (
	"bytes"
	"embed"
	"errors"
	"html/template"
	"log/slog"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/headquarters"
	"outlog/internal/web"
	"outlog/node"
	"outlog/outbox"
)

//go:embed pages/*.html pages/refresh.js
var files embed.FS

//go:embed pages/style.css
var style string

// pages are parsed when the first is shown, so that a program that shows none starts sooner.
var pages = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(functions).ParseFS(files, "pages/*.html"))
})

// console serves the pages of a node.
type console struct {
	node *node.Node
	log  *slog.Logger
}

// Handler returns the pages of a node. Mount it with http.StripPrefix. log gets a
// line for each action.
func Handler(n *node.Node, log *slog.Logger) http.Handler {
	c := &console{node: n, log: log}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", c.overview)
	mux.HandleFunc("GET /find", c.find)
	mux.HandleFunc("GET /event/{id}", c.event)
	mux.HandleFunc("GET /consumer/{name}", c.consumer)
	mux.HandleFunc("GET /history", c.history)
	mux.HandleFunc("GET /sites", c.sites)
	mux.HandleFunc("POST /sites", c.actOnSite)
	mux.HandleFunc("POST /act", c.act)
	mux.HandleFunc("GET /act", func(w http.ResponseWriter, _ *http.Request) { web.SeeOther(w, "./") }) // after a login on the way to an action
	mux.HandleFunc("GET /refresh.js", func(w http.ResponseWriter, r *http.Request) {
		http.ServeFileFS(w, r, files, "pages/refresh.js")
	})
	guarded := http.NewCrossOriginProtection().Handler(mux) // a program that mounts this may have no guard
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "" { // mounted at /status, asked for without a slash
			r = r.Clone(r.Context())
			r.URL.Path = "/"
		}
		guarded.ServeHTTP(w, r)
	})
}

// frame holds the data that all pages share.
type frame struct {
	Name     string // of its template
	Root     string // relative path of the first page's folder
	Title    string
	Now      time.Time
	MayAct   bool
	Who      string // the user who asks, "" if unknown
	LoggedIn bool
	Sites    bool   // there is a page for them
	Done     string // what the last action did
	Page     any
}

// show renders a page. name is a template of pages.html.
func (c *console) show(w http.ResponseWriter, r *http.Request, status int, name, title string, data any) {
	f := frame{Name: name, Root: root(r), Title: title, Now: c.node.Store().Now().UTC(), MayAct: web.MayAct(r), Who: web.Caller(r), LoggedIn: web.LoggedIn(r), Page: data}
	f.Sites, _ = headquarters.Collects(r.Context(), c.node.Store().Reader()) // without an answer there is no link
	if r.Method == http.MethodGet {
		f.Done = r.URL.Query().Get("done")
	}
	var body bytes.Buffer
	if err := pages().ExecuteTemplate(&body, name, f); err != nil {
		web.Problem(w, http.StatusInternalServerError, "", err.Error(), "")
		return
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", policy)
	h.Set("Cache-Control", "no-store")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, _ = body.WriteTo(w) // a client that has disconnected needs no answer
}

// root returns the relative path from the requested page to the first page's folder.
func root(r *http.Request) string {
	below := strings.TrimPrefix(r.URL.EscapedPath(), "/")
	asked, _, _ := strings.Cut(r.RequestURI, "?")
	if below == "" && !strings.HasSuffix(asked, "/") {
		return path.Base(asked) + "/"
	}
	return "./" + strings.Repeat("../", strings.Count(below, "/"))
}

// fail answers with a page that says what went wrong.
func (c *console) fail(w http.ResponseWriter, r *http.Request, err error) {
	status := http.StatusServiceUnavailable
	var input *web.InputError
	switch {
	case errors.Is(err, outbox.ErrNotFound), errors.Is(err, admin.ErrNotFound), errors.Is(err, consumer.ErrUnknown):
		status = http.StatusNotFound
	case errors.As(err, &input), errors.Is(err, admin.ErrSelector):
		status = http.StatusBadRequest
	}
	c.show(w, r, status, "failed", "That did not work", err.Error())
}
