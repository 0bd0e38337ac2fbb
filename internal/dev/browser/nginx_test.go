package browser

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// nginxConfig serves a program below /app/, and asks for a password of its own.
const nginxConfig = `
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
	access_log off;
	client_body_temp_path temp;
	proxy_temp_path temp;
	fastcgi_temp_path temp;
	uwsgi_temp_path temp;
	scgi_temp_path temp;
	server {
		listen %s;
		location /app/ {
			auth_basic staff;
			auth_basic_user_file passwords;
			proxy_pass %s;
			proxy_set_header Host $http_host;
		}
	}
}`

// startNginx returns the URL of a server behind nginx, and the same URL with nginx's password.
func startNginx(t *testing.T, server *exampleServer) (url, withPassword string) {
	testkit.NeedsPrograms(t, "nginx")
	dir, address := t.TempDir(), testkit.FreeAddress(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), fmt.Appendf(nil, nginxConfig, address, server.url("/")), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "passwords"), []byte("staff:{PLAIN}secret\n"), 0o600))

	nginx := exec.CommandContext(t.Context(), "nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	nginx.Stderr = t.Output()
	require.NoError(t, nginx.Start())
	t.Cleanup(func() { _ = nginx.Wait() })
	require.Eventually(t, func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	}, testkit.Limit, 20*time.Millisecond)

	return "http://" + address + "/app/", "http://staff:secret@" + address + "/app/"
}

func TestExamplesBehindNginx(t *testing.T) {
	const token, readToken = "a-token-that-may-act", "a-token-that-may-read"
	chromium := startBrowser(t)
	outlog := buildProgram(t, ".")

	t.Run("the shop, from the login to the logout", func(t *testing.T) {
		shop := startExample(t, outlog, "--token", token, "--read-token", readToken)
		url, withPassword := startNginx(t, shop)
		page := openTab(t, chromium, examplePhoneWidth, true)
		logIn := func(token string) {
			do(t, page, chromedp.Navigate(url+"shop"), chromedp.SendKeys(field("token"), token+kb.Enter))
			awaitText(t, page, "The outlog shop")
		}
		do(t, page, chromedp.Navigate(withPassword+"healthz")) // nginx's password is given only once.
		logIn(token)

		placeExperiment(t, page, "poison")
		awaitText(t, page, "dead: ")
		const orderIsInView = `document.querySelector('.pinned header').getBoundingClientRect().bottom < innerHeight`
		require.True(t, resultOf(t, page, chromedp.Evaluate[bool](orderIsInView)))

		shop.kill()
		awaitText(t, page, "The service is not responding")
		checkLayout(t, page, "shop-outage")
		shop.start()
		awaitText(t, page, fmt.Sprint("kill -9 ", shop.process.Process.Pid))

		// The order must have stopped changing, or its link may be replaced while the mouse button is down.
		awaitText(t, page, "Published to the stream")
		awaitText(t, page, "Applied by inventory")
		mouse(t, page, `//a[.="OrderCreated"]`, "")
		mouse(t, page, `(//button[starts-with(normalize-space(), "Retry")])[1]`, "")
		do(t, page, chromedp.Query(`//*[@role="status"]`, chromedp.NodeVisible))
		mouse(t, page, `//button[.="Log out"]`, "")
		awaitText(t, page, "Log in to outlog")

		logIn(readToken)
		awaitText(t, page, "Applied by notifications")
		require.Zero(t, resultOf(t, page, chromedp.Evaluate[int](`document.querySelectorAll("button").length`)))
		shop.operate(outlog, "verify", "--token", token)
	})

	t.Run("a new order does not move the button under the pointer", func(t *testing.T) {
		shop := startExample(t, outlog)
		page := openTab(t, chromium, exampleDesktopWidth, true)
		place := func(customer string) {
			order := `{"customer_id":"` + customer + `","lines":[{"sku":"tea","qty":1,"unit_price_cents":1}]}`
			response, err := http.Post(shop.url("/orders"), "application/json", strings.NewReader(order))
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
		}
		place("first")
		do(t, page, chromedp.Navigate(shop.url("/shop")))
		keyboard(t, page, button("Cancel…"), "")
		awaitText(t, page, "Cancel this order?")
		const buttonTop = `document.querySelector('.question button').getBoundingClientRect().top`
		before := resultOf(t, page, chromedp.Evaluate[float64](buttonTop))

		place("second")
		awaitText(t, page, "second: ")

		require.Equal(t, before, resultOf(t, page, chromedp.Evaluate[float64](buttonTop)))
		checkLayout(t, page, "shop-cancel")
		mouse(t, page, `//button[.="Cancel the order"]`, "")
		awaitText(t, page, "was cancelled")
		require.Regexp(t, `Dear first, your order \w+ was cancelled`, resultOf(t, page, chromedp.Evaluate[string](`document.body.innerText`)))
	})

	t.Run("the feed", func(t *testing.T) {
		feed := startExample(t, buildProgram(t, "./examples/newsfeed"))
		url, withPassword := startNginx(t, feed)
		page := openTab(t, chromium, examplePhoneWidth, true)
		do(t, page, chromedp.Navigate(withPassword+"outlog/healthz"), chromedp.Navigate(url))
		keyboard(t, page, button("Follow"), "")
		awaitText(t, page, "reader follows star")

		feed.kill()
		awaitText(t, page, "The service is not responding")
		feed.start()
		response, err := http.Post(feed.url("/posts"), "application/json", strings.NewReader(`{"author_id":"star","body":"back again"}`))
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())

		awaitText(t, page, "back again")
	})
}
