// fix exchange SETTINGS DELAY fills each order after DELAY milliseconds.
// fix trader SETTINGS sends an order for each line of its input, and prints each fill's order id and number.
#include <quickfix/Application.h>
#include <quickfix/Session.h>
#include <quickfix/SocketAcceptor.h>
#include <quickfix/SocketInitiator.h>

#include <iostream>

using namespace FIX;

void send(const char *type, std::map<int, std::string> fields, const SessionID &to)
{
	Message message;
	message.getHeader().setField(FIELD::MsgType, type);
	for (auto &field : fields)
		message.setField(field.first, field.second);
	message.setField(UtcTimeStampField(FIELD::TransactTime, 3));
	Session::sendToTarget(message, to);
}

struct Exchange : NullApplication {
	std::map<SessionID, int> fills;
	int delay;

	void fromApp(const Message &order, const SessionID &from) throw() override
	{
		usleep(1000 * delay);
		std::string id = order.getField(FIELD::ClOrdID), number = std::to_string(++fills[from]);
		send(MsgType_ExecutionReport, {{FIELD::ClOrdID, id}, {FIELD::ExecID, number}, {FIELD::Symbol, "ABC"}}, from);
	}
};

struct Trader : NullApplication {
	void onLogon(const SessionID &) override { std::cout << "logon" << std::endl; }
	void onLogout(const SessionID &) override { _exit(0); }
	void fromApp(const Message &fill, const SessionID &) throw() override
	{
		std::cout << fill.getField(FIELD::ClOrdID) << " " << fill.getField(FIELD::ExecID) << std::endl;
	}
};

int main(int, char **argv)
{
	SessionSettings settings(argv[2]);
	MemoryStoreFactory store;
	if (std::string(argv[1]) == "exchange") {
		Exchange exchange;
		exchange.delay = std::stoi(argv[3]);
		SocketAcceptor(exchange, store, settings).block();
		return 0;
	}
	Trader trader;
	SocketInitiator initiator(trader, store, settings);
	initiator.start();
	for (std::string id; std::getline(std::cin, id);)
		send(MsgType_NewOrderSingle, {{FIELD::ClOrdID, id}, {FIELD::Symbol, "ABC"}}, *settings.getSessions().begin());
	initiator.stop();
}
