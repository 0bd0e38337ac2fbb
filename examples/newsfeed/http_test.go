package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// client talks to the service as it is served.
func client(t *testing.T) (do func(method, path, contentType, body string) (int, string), r *rig) {
	r = newRig(t, 3)
	s := httptest.NewServer(r.feed.handler())
	t.Cleanup(s.Close)
	return func(method, path, contentType, body string) (int, string) {
		req, err := http.NewRequestWithContext(t.Context(), method, s.URL+path, strings.NewReader(body))
		require.NoError(t, err)
		if contentType != "" {
			req.Header.Set("Content-Type", contentType)
		}
		resp, err := s.Client().Do(req)
		require.NoError(t, err)
		defer resp.Body.Close()
		answer, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		return resp.StatusCode, string(answer)
	}, r
}

const jsonType = "application/json"

func TestHTTP(t *testing.T) {
	t.Parallel()
	do, r := client(t)
	want := func(status int, method, path, body string) string {
		t.Helper()
		contentType := ""
		if body != "" {
			contentType = jsonType
		}
		got, answer := do(method, path, contentType, body)
		require.Equal(t, status, got, "%s %s: %s", method, path, answer)
		return answer
	}
	want(204, "PUT", "/follows/ada/star", "")
	want(204, "PUT", "/follows/ada/star", "")
	var e Entry
	require.NoError(t, json.Unmarshal([]byte(want(201, "POST", "/posts", `{"author_id":"star","body":"one"}`)), &e))
	require.Equal(t, Entry{PostID: 1, AuthorID: "star", Body: "one", CreatedAt: e.CreatedAt}, e)
	require.WithinDuration(t, time.Now(), e.CreatedAt, 2*time.Minute)
	want(201, "POST", "/posts", `{"author_id":"star","body":"two"}`)
	r.Drain(t.Context())
	require.Regexp(t, `^\{"entries":\[\{"post_id":2,"author_id":"star","body":"two","created_at":"20.*Z"\}\],"next":2\}\n$`, want(200, "GET", "/feed/ada?limit=1", ""))
	require.Regexp(t, `^\{"entries":\[\{"post_id":1,.*\}\],"next":0\}\n$`, want(200, "GET", "/feed/ada?limit=1&before=2", ""))
	require.Equal(t, `{"entries":[],"next":0}`+"\n", want(200, "GET", "/feed/nobody?before=", ""))
	want(204, "DELETE", "/posts/2", "")
	want(404, "DELETE", "/posts/2", "")
	want(204, "DELETE", "/follows/ada/star", "")
	want(204, "DELETE", "/follows/ada/star", "")
	want(201, "POST", "/posts", `{"author_id":"star","body":"three"}`)
	r.Drain(t.Context())
	require.Regexp(t, `^\{"entries":\[\{"post_id":1,.*\}\],"next":0\}\n$`, want(200, "GET", "/feed/ada", ""))
}

// TestRefusals checks status and field of each refused request, and that nothing is stored.
func TestRefusals(t *testing.T) {
	t.Parallel()
	do, r := client(t)
	long := strings.Repeat("x", maxPostBytes)
	for _, c := range []struct {
		method, path, contentType, body string
		status                          int
		field                           string
	}{
		{"POST", "/posts", "", `{"author_id":"a","body":"b"}`, 415, "Content-Type"},
		{"POST", "/posts", "application/x-www-form-urlencoded", `author_id=a`, 415, "Content-Type"},
		{"POST", "/posts", jsonType, `{"author_id":"a"`, 400, "request"},
		{"POST", "/posts", jsonType, `{"author_id":"a","body":"b","admin":true}`, 400, "request"},
		{"POST", "/posts", jsonType, `{"author_id":"a","body":"b"}{}`, 400, "request"},
		{"POST", "/posts", jsonType, "{\"author_id\":\"a\",\"body\":\"\xff\"}", 400, "request"},
		{"POST", "/posts", jsonType, `{"author_id":"a","body":"` + strings.Repeat("x", maxRequestBytes) + `"}`, 413, "request"},
		{"POST", "/posts", jsonType, `{"author_id":"a","body":"` + long + `x"}`, 400, "body"},
		{"POST", "/posts", jsonType, `{"author_id":"a","body":" \n"}`, 400, "body"},
		{"POST", "/posts", jsonType, `{"author_id":"a","body":"a\u0000b"}`, 400, "body"},
		{"POST", "/posts", jsonType, `{"author_id":"","body":"b"}`, 400, "author_id"},
		{"POST", "/posts", jsonType, `{"author_id":"a b","body":"b"}`, 400, "author_id"},
		{"POST", "/posts", jsonType, `{"author_id":"` + strings.Repeat("x", maxNameBytes+1) + `","body":"b"}`, 400, "author_id"},
		{"DELETE", "/posts/0", "", "", 400, "id"},
		{"DELETE", "/posts/01", "", "", 400, "id"},
		{"DELETE", "/posts/99999999999999999999", "", "", 400, "id"},
		{"DELETE", "/posts/7", "", "", 404, "id"},
		{"PUT", "/follows/ada/ada", "", "", 422, "followee"},
		{"PUT", "/follows/a%2Fb/ada", "", "", 400, "follower"},
		{"DELETE", "/follows/ada/%C3%A4", "", "", 400, "followee"},
		{"GET", "/feed/ada?limit=0", "", "", 400, "limit"},
		{"GET", "/feed/ada?limit=101", "", "", 400, "limit"},
		{"GET", "/feed/ada?limit=1&limit=2", "", "", 400, "limit"},
		{"GET", "/feed/ada?before=-1", "", "", 400, "before"},
		{"GET", "/feed/ada?after=1", "", "", 400, "after"},
		{"GET", "/feed/..%00", "", "", 400, "user"},
		{"GET", "/posts", "", "", 405, ""},
		{"GET", "/nothing", "", "", 404, ""},
	} {
		status, answer := do(c.method, c.path, c.contentType, c.body)
		require.Equal(t, c.status, status, "%s %s %.40s: %s", c.method, c.path, c.body, answer)
		var problem struct{ Field string }
		require.NoError(t, json.Unmarshal([]byte(answer), &problem))
		require.Equal(t, c.field, problem.Field, "%s %s %.40s", c.method, c.path, c.body)
	}
	status, answer := do("POST", "/posts", "application/json; charset=utf-8", `{"author_id":"a","body":"`+long+`"}`)
	require.Equal(t, http.StatusCreated, status, answer)
	var rows int
	require.NoError(t, r.Store().Reader().QueryRow(`SELECT (SELECT count(*) FROM posts) + (SELECT count(*) FROM follows) + (SELECT count(*) FROM outbox)`).Scan(&rows))
	require.Equal(t, 2, rows, "the post that was accepted and its event")
}

// TestServe: requests end before the node does, and the post is in the file.
func TestServe(t *testing.T) {
	t.Parallel()
	ctx, stop := context.WithCancel(t.Context())
	address, ended := make(chan string, 1), make(chan error, 1)
	dir := t.TempDir()
	go func() { ended <- serve(ctx, dir, "127.0.0.1:0", lines(address)) }()
	var base string
	select {
	case line := <-address:
		base = strings.TrimSpace(line)
	case err := <-ended:
		t.Fatal(err)
	}
	resp, err := http.Post(base+"/posts", jsonType, strings.NewReader(`{"author_id":"a","body":"b"}`))
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusCreated, resp.StatusCode)
	stop()
	require.NoError(t, <-ended)
	require.NoError(t, withService(t.Context(), dir, func(f *Feed) error { return f.awaitDelivery(t.Context(), 1) }))
	require.ErrorContains(t, serve(t.Context(), dir, "0.0.0.0:0", io.Discard), "token")
}

// TestOtherSitesAreRefused: a page in a browser on this machine cannot use the service.
func TestOtherSitesAreRefused(t *testing.T) {
	t.Parallel()
	handler := newRig(t, 3).feed.handler()
	for url, status := range map[string]int{"http://localhost:8081": http.StatusForbidden, "http://other.example": http.StatusMisdirectedRequest} {
		request := httptest.NewRequest("PUT", url+"/follows/ada/star", nil)
		request.Header.Set("Origin", "http://other.example")
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, request)
		require.Equal(t, status, response.Code, url)
	}
}

// lines is where a program says its address.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}
