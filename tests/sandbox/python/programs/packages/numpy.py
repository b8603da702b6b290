import io

import numpy as np

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    matrix = np.array(given.integers(-9, 9, 16), dtype=np.float64).reshape(4, 4) + 40 * np.eye(4)
    yield (matrix @ matrix.T).tolist(), matrix.mean(axis=0).tolist(), str(matrix)
    yield (
        np.linalg.solve(matrix, np.ones(4)).round(9).tolist(),
        round(float(np.linalg.norm(matrix)), 9),
    )
    yield (
        np.argsort(matrix[0], stable=True).tolist(),
        np.abs(np.fft.rfft(matrix[0])).round(9).tolist(),
    )
    yield np.random.default_rng(7).random(3).tolist()

    file = io.BytesIO()
    np.save(file, matrix)
    file.seek(0)
    yield np.load(file).tolist()
    yield attempt(np.linalg.inv, np.zeros((2, 2)))
    yield attempt(matrix.reshape, 5, 5)
