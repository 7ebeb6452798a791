package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

const oneLegIntro = `ONE LEG (protocol: http). One server executes each request. If that server fails, another server repeats a read.

`

// shop shows a web application whose servers share their data: a write is executed once, and a download is resumed.
func (s *stage) shop() error {
	fmt.Print(oneLegIntro)
	if err := s.placeOrders(); err != nil {
		return fmt.Errorf("orders: %w", err)
	}
	fmt.Printf("%-52s%s\n", "During a download", "longest pause")
	for _, sc := range []scene{
		{"the server's program is killed", plainPath, (*stage).kill, 0},
		{"the same, while nginx compresses the file", gzipPath, (*stage).kill, 0},
	} {
		if err := s.play(sc, s.dialShop); err != nil {
			return fmt.Errorf("%s: %w", sc.title, err)
		}
	}
	fmt.Print("Both downloads were complete and right. During the pause, the other server sent the beginning again,\n" +
		"so that the gateway could compare it with what the client already had.\n\n")
	return nil
}

func (s *stage) dialShop(ctx context.Context) (*rig.Conn, string, error) {
	c, err := s.dial(ctx, oneLeg)
	return c, "shop", err
}

// ordersFile returns the path of the file that stands for a database. Both servers add a line for each order.
func (s *stage) ordersFile() string { return s.Lab.Dir + "/orders" }

// placeOrders sends orders on one connection, and kills its server between two of them.
func (s *stage) placeOrders() error {
	const orders = 20
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if err := s.WaitUp(ctx); err != nil {
		return err
	}
	c, service, err := s.dialShop(ctx)
	if err != nil {
		return err
	}
	if err := s.order(ctx, c, 1, orders/2); err != nil {
		return err
	}
	server, err := s.Gateway.Primary(ctx, service)
	if err != nil {
		return err
	}
	repair, err := s.kill(server)
	if err != nil {
		return err
	}
	if err := s.order(ctx, c, orders/2+1, orders); err != nil {
		return err
	}
	fmt.Printf("A client has sent %d orders on one connection, whose server was killed halfway. Each was executed once.\n\n", orders)
	return repair()
}

// order sends the orders from first to last. After each, the file must have exactly as many lines.
func (s *stage) order(ctx context.Context, c *rig.Conn, first, last int) error {
	for number := first; number <= last; number++ {
		if err := c.Send("POST /order HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r"); err != nil {
			return err
		}
		response, err := http.ReadResponse(c.Reader, nil)
		if err != nil {
			return fmt.Errorf("read the response to order %d: %w", number, err)
		}
		if response.StatusCode != http.StatusNoContent {
			return fmt.Errorf("the response to order %d is %s", number, response.Status)
		}
		var rows int
		err = lab.Until(ctx, "the order in the file", func() error { // nginx writes the line after its response
			text, err := os.ReadFile(s.ordersFile())
			rows = bytes.Count(text, []byte("\n"))
			if rows < number {
				return errors.Join(errors.New("it is missing"), err)
			}
			return nil
		})
		if err != nil {
			return err
		}
		if rows != number {
			return fmt.Errorf("%d orders were executed %d times", number, rows)
		}
	}
	return nil
}
