package browser

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"outlog/ops"
)

// TestScreenshots writes pictures of all pages to the directory OUTLOG_SCREENSHOTS, for
// people to look at: on a phone and on a screen, light and dark, with trouble and without.
func TestScreenshots(t *testing.T) {
	dir := os.Getenv("OUTLOG_SCREENSHOTS")
	if dir == "" {
		t.Skip("OUTLOG_SCREENSHOTS names no directory")
	}
	chromium := startBrowser(t)
	s := newShop(t, ops.Options{})
	shoot := func(tabs string, pages map[string]string) {
		for _, width := range []int64{390, 1280} {
			tab := openTab(t, chromium, width, true)
			for _, scheme := range []string{"light", "dark"} {
				callProtocol(t, tab, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
				for name, path := range pages {
					do(t, tab, chromedp.Navigate(s.url+path))
					picture := resultOf(t, tab, chromedp.FullScreenshot(100))
					require.NoError(t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%s-%d-%s.png", tabs, name, width, scheme)), picture, 0o600))
				}
			}
		}
	}
	s.append("7001", "green tea", "black tea")
	shoot("well", map[string]string{"overview": ""})
	ids := s.append("7002", "a bad parcel", "its sequel")
	s.append(hostile, "bad "+hostile)
	shoot("trouble", map[string]string{"overview": "", "event": "/event/" + ids[0], "find": "/find", "history": "/history", "consumer": "/consumer/a%2Fb%20&%20%22c%22%20%3Ci%3E"})
}
