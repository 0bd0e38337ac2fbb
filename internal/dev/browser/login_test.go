package browser

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"outlog/ops"
)

// TestLoginBehindAProxy: behind a proxy that serves the node under a path of its own, a
// person logs in and acts under a name, and one with the other token can only look.
func TestLoginBehindAProxy(t *testing.T) {
	chromium := startBrowser(t)
	s := newShop(t, ops.Options{Token: "may-act", ReadToken: "may-read"})
	s.append("1", "bad")
	target, err := url.Parse(s.url)
	require.NoError(t, err)
	target.Path = ""
	mux := http.NewServeMux()
	mux.Handle("/shop/outlog/", http.StripPrefix("/shop/outlog", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }}))
	mux.HandleFunc("/shop/cart", func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write([]byte("cookies:" + r.Header.Get("Cookie")))
	})
	proxy := httptest.NewServer(mux)
	defer proxy.Close()

	tab := openTab(t, chromium, 390, true)
	login := func(token string) {
		do(t, tab, chromedp.Navigate(proxy.URL+"/shop/outlog/status/consumer/"+url.PathEscape(name)+"?state=dead"), chromedp.SendKeys(`//input[@name="name"]`, "Ada"),
			chromedp.SendKeys(`//input[@name="token"]`, token+kb.Enter), chromedp.Query(`//h2[.="Errors"]`, chromedp.NodeVisible))
	}
	login("may-read")
	require.Equal(t, "?state=dead", resultOf(t, tab, chromedp.Evaluate[string](`location.search`)), "the login keeps the link")
	require.Empty(t, resultOf(t, tab, chromedp.Evaluate[string](`document.cookie`)))
	require.Zero(t, resultOf(t, tab, chromedp.Evaluate[int](`document.querySelectorAll("main button").length`)))
	do(t, tab, chromedp.Click(`//button[.="Log out"]`), chromedp.Query(`//input[@name="token"]`, chromedp.NodeVisible))

	login("may-act")
	mouse(t, tab, button("Give up…"), "")
	mouse(t, tab, field("reason"), "sold out")
	mouse(t, tab, button("Give up"), "")
	do(t, tab, chromedp.Query(`//*[@role="status"]`, chromedp.NodeVisible), chromedp.Click(`//a[.="History"]`), chromedp.Query(`//tr[td[normalize-space()="Ada (console)"]]/td[normalize-space()="sold out"]`, chromedp.NodeVisible))

	do(t, tab, chromedp.Navigate(proxy.URL+"/shop/cart"))
	require.Equal(t, "cookies:", resultOf(t, tab, chromedp.Evaluate[string](`document.body.innerText`)), "the shop on the same host does not get the login")
}
