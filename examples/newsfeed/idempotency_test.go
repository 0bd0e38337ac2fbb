package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdempotencyKey(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)
	post := func(key, body string) *httptest.ResponseRecorder {
		r := httptest.NewRequest("POST", "http://localhost/posts", strings.NewReader(`{"author_id":"star","body":"`+body+`"}`))
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set(keyHeader, key)
		response := httptest.NewRecorder()
		f.feed.handler().ServeHTTP(response, r)
		return response
	}

	first := post("k1", "hello")
	require.Equal(t, http.StatusCreated, first.Code)
	require.Equal(t, first.Body.String(), post(`"k1"`, "hello").Body.String())
	require.Equal(t, http.StatusUnprocessableEntity, post("k1", "goodbye").Code)
	require.Equal(t, http.StatusBadRequest, post("", "hello").Code)
	require.Len(t, f.fanOuts(t), 1)

	_, shown := f.send(t, "GET", first.Header().Get("Location"), "", "")
	require.JSONEq(t, first.Body.String(), shown)

	require.NoError(t, f.feed.Delete(t.Context(), 1))
	require.Equal(t, first.Body.String(), post("k1", "hello").Body.String())
	require.Empty(t, f.fanOuts(t), "a late repeat does not bring the post back")
}
