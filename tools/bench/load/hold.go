package load

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"

	"rusd/tools/bench/proc"
)

// HoldCommand is the first argument with which this binary holds idle connections.
const HoldCommand = "hold"

// Hold opens n connections with one watch each. A child process holds them, because those of all servers can exceed the limit of open
// files. release returns how many the server has closed.
func Hold(ctx context.Context, self, endpoint string, n int) (release func() (closed int, err error), err error) {
	cmd := exec.CommandContext(ctx, self, HoldCommand, "--endpoint="+endpoint, fmt.Sprint("--n=", n))
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, proc.StartBound(cmd)); err != nil {
		return nil, err
	}
	if _, err := out.Read(make([]byte, 1)); err != nil {
		return nil, fmt.Errorf("opening %d connections: %w", n, cmd.Wait())
	}
	return func() (closed int, err error) {
		in.Close()
		_, err = fmt.Fscan(out, &closed)
		return closed, errors.Join(err, cmd.Wait())
	}, nil
}

// HoldMain prints a line when it is connected, and the number of closed connections when its standard input ends.
func HoldMain(args []string) error {
	f := flag.NewFlagSet(HoldCommand, flag.ExitOnError)
	endpoint, n := f.String("endpoint", "", ""), f.Int("n", 0, "")
	_ = f.Parse(args)                   // exits on an error
	const dialers, failuresMax = 64, 10 // on a busy machine, a handshake can time out
	held := make([]*Watchers, *n)
	if err := atOnce(dialers, func(i int) (err error) {
		for failures := 0; i < *n && failures < failuresMax; {
			if held[i], err = Watch(Credentials{}, *endpoint, 1, 1, 1, DefaultWindow, 0, func(int) string { return fmt.Sprint("idle/", i) }); err != nil {
				failures++
			} else {
				i += dialers
			}
		}
		return err
	}); err != nil {
		return err
	}
	fmt.Println()
	_, _ = io.Copy(io.Discard, os.Stdin)
	fmt.Println(len(slices.DeleteFunc(held, func(w *Watchers) bool { return w.check() == nil })))
	return nil
}
