import jwt

from programs.observe import Given, Values, attempt

SECRET = "a secret that has thirty-two bytes"


def job(given: Given) -> Values:
    token = jwt.encode({"sub": given.texts(1)[0], "exp": 2**33}, SECRET, "HS256")
    yield token, jwt.decode(token, SECRET, ["HS256"])
    yield attempt(jwt.decode, token, SECRET.upper(), ["HS256"])
    yield attempt(jwt.decode, jwt.encode({"exp": 1}, SECRET), SECRET, ["HS256"])
