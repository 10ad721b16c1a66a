# The two files of mosquitto, unchanged: corqtt --auth-way=1 --auth-ds=file --auth-path=configs/auth/mosquitto.yml

mosquitto-passwords: /etc/mosquitto/passwd  # its password_file
mosquitto-acl: /etc/mosquitto/acl           # its acl_file; without it, every user may use every topic
# allow-anonymous: true                     # its allow_anonymous
