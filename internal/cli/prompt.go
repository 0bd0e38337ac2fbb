package cli

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"outlog/internal/base/platform"
)

// PromptYesNo asks a question, and reports whether a person at a terminal has answered yes.
func PromptYesNo(ctx context.Context, w io.Writer, question string) bool {
	answer := prompt(ctx, w, question+" [y/N]")
	return answer == "y" || answer == "yes"
}

// prompt asks a question, and returns the answer in lower case. It returns "" if no person is at a terminal.
func prompt(ctx context.Context, w io.Writer, question string) string {
	if !platform.IsTerminal(os.Stdin) {
		return ""
	}
	fmt.Fprint(w, question, " ")

	answers := make(chan string, 1)
	// Nothing waits for this goroutine, because Ctrl-C does not interrupt its read.
	go func() {
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()

	select {
	case answer := <-answers:
		return answer
	case <-ctx.Done():
		return ""
	}
}
