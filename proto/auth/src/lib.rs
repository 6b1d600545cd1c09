//! External authentication backends: LDAP directories and HTTP services.
