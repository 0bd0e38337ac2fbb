package console

import (
	"context"
	"net/http"
)

// Link leads from the console to a page of the program that serves it.
type Link struct {
	Title string
	Path  string // relative to the console's folder, so that its login covers the page
}

type linkKey struct{}

// WithLink returns a handler whose console has a link in its navigation.
func WithLink(next http.Handler, link Link) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), linkKey{}, &link)))
	})
}

// linkOf returns the link that was passed to WithLink, or nil.
func linkOf(ctx context.Context) *Link {
	link, _ := ctx.Value(linkKey{}).(*Link)
	return link
}
