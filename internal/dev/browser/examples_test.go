package browser

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

const (
	examplePhoneWidth, exampleDesktopWidth = 360, 1180

	hostileText = `<img src=x onerror=alert(1)>`
)

// exampleServer is a process of `PROGRAM serve`.
type exampleServer struct {
	t                     *testing.T
	program, dir, address string
	flags                 []string
	process               *exec.Cmd
}

func buildProgram(t *testing.T, pkg string) string {
	path := filepath.Join(t.TempDir(), "program")
	output, err := exec.Command("go", "-C", "../../..", "build", "-o", path, pkg).CombinedOutput()
	require.NoError(t, err, "%s", output)
	return path
}

func startExample(t *testing.T, program string, flags ...string) *exampleServer {
	s := &exampleServer{t: t, program: program, flags: flags, dir: filepath.Join(t.TempDir(), "data"), address: testkit.FreeAddress(t)}
	s.start()
	t.Cleanup(s.kill)
	return s
}

func (s *exampleServer) url(path string) string { return "http://" + s.address + path }

func (s *exampleServer) start() {
	s.process = exec.Command(s.program, append([]string{"serve", "--dir", s.dir, "--http", s.address}, s.flags...)...)
	s.process.Stderr = s.t.Output()
	require.NoError(s.t, s.process.Start())

	require.Eventually(s.t, func() bool {
		response, err := http.Get(s.url("/"))
		return err == nil && response.Body.Close() == nil
	}, testkit.Limit, 20*time.Millisecond)
}

func (s *exampleServer) kill() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

// operate runs an outlog command on the server's data directory.
func (s *exampleServer) operate(outlog string, args ...string) {
	output, err := exec.Command(outlog, append(args, "--dir", s.dir)...).CombinedOutput()
	require.NoError(s.t, err, "%s", output)
}

// awaitText waits until the page shows a text. It reads the text of the whole page, because the
// page replaces its elements.
func awaitText(t *testing.T, page context.Context, text string) {
	t.Helper()
	script := "document.readyState === 'complete' && document.body.innerText.includes(`" + text + "`)"
	require.Eventually(t, func() bool {
		isShown, err := chromedp.Run(page, chromedp.Evaluate[bool](script)) // This fails during a navigation.
		return err == nil && isShown
	}, testkit.Limit, 50*time.Millisecond, "the page lacks %q", text)
}

// checkLayout requires that a page fits its width, and writes its picture to OUTLOG_SCREENSHOTS if that is set.
func checkLayout(t *testing.T, page context.Context, name string) {
	t.Helper()
	const overflow = `document.documentElement.scrollWidth - document.documentElement.clientWidth`
	require.Zero(t, resultOf(t, page, chromedp.Evaluate[int](overflow)))

	if dir := os.Getenv("OUTLOG_SCREENSHOTS"); dir != "" {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".png"), resultOf(t, page, chromedp.FullScreenshot(100)), 0o644))
	}
}

func placeExperiment(t *testing.T, page context.Context, id string) {
	t.Helper()
	resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=experiment]').value = '`+id+`'`))
	keyboard(t, page, button("Place the order"), "")
}

// TestExamples uses the pages of both examples by keyboard, at a phone's width.
func TestExamples(t *testing.T) {
	chromium := startBrowser(t)
	outlog := buildProgram(t, ".")
	openPage := func(t *testing.T, width int64, url string) context.Context {
		page := openTab(t, chromium, width, true)
		do(t, page, chromedp.Navigate(url))
		return page
	}

	t.Run("an order survives a pause and a kill", func(t *testing.T) {
		shop := startExample(t, outlog)
		page := openPage(t, examplePhoneWidth, shop.url("/"))
		keyboard(t, page, `//nav//a[.="Shop"]`, "")
		awaitText(t, page, "There are no orders yet")
		keyboard(t, page, field("customer_id"), "ada")
		keyboard(t, page, button("Set the stock"), "")
		awaitText(t, page, "tea\t10\t0\t0")
		awaitText(t, page, "The stock is set: tea has 10 on hand.")
		require.Equal(t, "ada", resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=customer_id]').value`)))
		checkLayout(t, page, "shop-stock-phone")

		shop.operate(outlog, "pause", "inventory")
		keyboard(t, page, field("customer_id"), hostileText)
		keyboard(t, page, button("Place the order"), "")
		awaitText(t, page, hostileText+": 2 × tea")
		awaitText(t, page, "Published to the stream")
		awaitText(t, page, "Applied by notifications")
		awaitText(t, page, "Waiting for inventory")
		checkLayout(t, page, "shop-phone")

		shop.kill()
		awaitText(t, page, "The service is not responding")
		shop.start()
		shop.operate(outlog, "resume", "inventory")
		awaitText(t, page, "tea\t10\t2\t0")

		keyboard(t, page, button("Cancel…"), "")
		keyboard(t, page, `//button[.="Cancel the order"]`, "")
		awaitText(t, page, "tea\t10\t0\t0")
		shop.operate(outlog, "verify")
	})

	t.Run("the inbox refuses a duplicate", func(t *testing.T) {
		shop := startExample(t, outlog)
		page := openPage(t, exampleDesktopWidth, shop.url("/shop"))
		placeExperiment(t, page, "")
		awaitText(t, page, "tea\t0\t2\t2 (none on hand)")
		require.Zero(t, resultOf(t, page, chromedp.Evaluate[int](`document.querySelectorAll('main .bad').length`)))
		keyboard(t, page, button("Set the stock"), "")
		awaitText(t, page, "tea\t10\t2\t0")

		keyboard(t, page, field("customer_id"), "c2")
		placeExperiment(t, page, "repeat")
		awaitText(t, page, "tea\t10\t4\t0")
		keyboard(t, page, `(//button[@value="duplicate"])[2]`, "")

		awaitText(t, page, "its inbox has refused it")
		awaitText(t, page, "tea\t10\t4\t0")
		checkLayout(t, page, "shop") // the picture of examples/orders/README.md
		shop.operate(outlog, "verify")
	})

	newsfeed := buildProgram(t, "./examples/newsfeed")

	t.Run("a refresh keeps the followee", func(t *testing.T) {
		feed := startExample(t, newsfeed)
		page := openPage(t, examplePhoneWidth, feed.url("/"))
		resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=body]').value = 'half a thought'`))
		resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=followee]').value = 'bob'`))
		keyboard(t, page, button("Follow"), "")
		awaitText(t, page, "reader follows bob")

		unfollow, err := http.NewRequest(http.MethodDelete, feed.url("/follows/reader/bob"), nil)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(unfollow)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())

		awaitText(t, page, "reader does not follow bob")
	})

	t.Run("a draft outlasts the other forms", func(t *testing.T) {
		feed := startExample(t, newsfeed)
		page := openPage(t, examplePhoneWidth, feed.url("/"))
		draft := chromedp.Evaluate[string](`document.querySelector('[name=body]').value`)
		keyboard(t, page, field("body"), "half a thought")

		keyboard(t, page, field("user"), "ada")
		keyboard(t, page, button("Show this feed"), "")
		awaitText(t, page, "The feed of ada")
		keyboard(t, page, field("user"), "bob")
		keyboard(t, page, button("Follow"), "")
		awaitText(t, page, "bob follows star")
		require.Equal(t, "half a thought", resultOf(t, page, draft))

		keyboard(t, page, button("Post"), "")
		awaitText(t, page, "Delivered to all followers")
		require.Empty(t, resultOf(t, page, draft))
	})

	t.Run("another user's page keeps the followee", func(t *testing.T) {
		page := openPage(t, examplePhoneWidth, startExample(t, newsfeed).url("/"))
		resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=followee]').value = 'bob'`))
		keyboard(t, page, button("Follow"), "")
		awaitText(t, page, "Followed by reader")
		checkLayout(t, page, "newsfeed-followees-phone")

		keyboard(t, page, field("user"), "ada")
		keyboard(t, page, button("Show this feed"), "")

		awaitText(t, page, "ada does not follow bob")
	})

	t.Run("a draft is cleared once its post is confirmed", func(t *testing.T) {
		feed := startExample(t, newsfeed)
		page := openPage(t, examplePhoneWidth, feed.url("/"))
		await := func(condition string) {
			require.Eventually(t, func() bool {
				holds, err := chromedp.Run(page, chromedp.Evaluate[bool]("document.readyState === 'complete' && "+condition))
				return err == nil && holds
			}, testkit.Limit, 50*time.Millisecond, condition)
		}
		goBack := chromedp.Evaluate[bool](`setTimeout(() => history.back()) > 0`)
		keyboard(t, page, field("body"), "a thought")

		feed.kill()
		resultOf(t, page, chromedp.Evaluate[bool](`setTimeout(() => document.querySelector('[value=post]').click()) > 0`))
		await(`location.protocol === 'chrome-error:'`)
		feed.start()
		do(t, page, chromedp.Navigate(feed.url("/")))
		await(`document.querySelector('[name=body]').value === 'a thought'`)

		keyboard(t, page, button("Post"), "")
		awaitText(t, page, "Delivered to all followers")
		resultOf(t, page, goBack)
		await(`!location.search.includes('posted') && document.body.innerText.includes('Post 1')`)
		require.Empty(t, resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=body]').value`)))
	})

	t.Run("a post reaches its follower", func(t *testing.T) {
		feed := startExample(t, newsfeed)
		page := openPage(t, examplePhoneWidth, feed.url("/"))
		resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=body]').value = 'half a thought'`))
		keyboard(t, page, button("Follow"), "")
		awaitText(t, page, "reader follows star")
		require.Equal(t, "half a thought", resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=body]').value`)))
		resultOf(t, page, chromedp.Evaluate[string](`document.querySelector('[name=body]').value = ''`))
		keyboard(t, page, button("Give the author 100,000 followers"), "")
		awaitText(t, page, "made-up followers")

		feed.operate(outlog, "pause", "feeds")
		keyboard(t, page, field("body"), hostileText)
		keyboard(t, page, button("Post"), "")
		awaitText(t, page, "On its way")
		const resultIsOnScreen = `document.querySelector('#fan-outs article').getBoundingClientRect().bottom <= innerHeight`
		require.True(t, resultOf(t, page, chromedp.Evaluate[bool](resultIsOnScreen)))
		feed.operate(outlog, "resume", "feeds")
		awaitText(t, page, "Pages: 201")
		awaitText(t, page, hostileText)

		feed.operate(outlog, "verify")
		checkLayout(t, page, "newsfeed-phone")
		checkLayout(t, openPage(t, exampleDesktopWidth, feed.url("/")), "newsfeed")
	})
}
