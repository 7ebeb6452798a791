# RabbitMQ lets its user guest in from other hosts. Erlang's options only save processor time.
echo 'loopback_users = none' >/etc/rabbitmq/rabbitmq.conf
export RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none'
exec rabbitmq-server
