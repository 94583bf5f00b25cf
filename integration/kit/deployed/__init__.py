"""The system as users deploy it: three members behind a balancer, with TLS, a password and an encrypted vault.

deployment   starts it; the fixture `deployment` has one
balancer     sends each new connection to the next member
stand_in     with `--deployed`, puts it in the place of the single server of an existing test
site         gives that test's clients the certificate and the password
"""
